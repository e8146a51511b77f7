"""Writes the OpenAPI description of the HTTP API as a page of Markdown."""

import json
from collections.abc import Iterator
from typing import Any

Json = dict[str, Any]

INTRODUCTION = """# HTTP API

{description}

The node serves these calls at `push.address`. Each takes a JSON object, and refuses unknown fields.
[Push](reference/http-api.md) explains how to use them. This page is generated from [openapi.json](openapi.json),
which is also at `GET /v1/openapi.json` of each node.
"""

BOUNDS = [
    ("minimum", "maximum", ""),
    ("minLength", "maxLength", "character"),
    ("minItems", "maxItems", "item"),
    ("minProperties", "maxProperties", "key"),
]


def code(value: object) -> str:
    return f"`{value if isinstance(value, str) else json.dumps(value)}`"


def table(head: list[str], rows: list[list[str]]) -> str:
    lines = [head, ["---"] * len(head), *rows]
    return "\n".join("| " + " | ".join(cell.replace("|", "\\|") for cell in line) + " |" for line in lines)


def name_of(schema: Json) -> str:
    return str(schema.get("$ref", "")).rpartition("/")[2]


def schema_of(message: Json) -> Json:
    schema: Json = message["content"]["application/json"]["schema"]
    return schema


def types_of(schema: Json) -> list[str]:
    """Leaves out what the introduction says for all fields: `null`, and `[]` for an empty object."""
    types = schema.get("type", "any")
    left_out = ["null", "array"] if schema.get("maxItems") == 0 else ["null"]
    return [types] if isinstance(types, str) else [name for name in types if name not in left_out]


def rules(schema: Json) -> Iterator[str]:
    """The bounds and the default of a value, as sentences."""
    for low_key, high_key, unit in BOUNDS:
        low, high = schema.get(low_key), schema.get(high_key) or None
        last = low if high is None else high
        if last is None:
            continue
        start = "At most" if low is None else "At least" if high is None else f"From {low:,} to"
        plural = "s" if unit and last != 1 else ""
        yield f"{'Exactly' if low == high else start} {last:,} {unit}{plural}".rstrip() + "."
    if "enum" in schema:
        yield f"One of {', '.join(map(code, schema['enum']))}."
    if refused := schema.get("not") or schema.get("propertyNames", {}).get("not"):
        values = ", ".join(map(code, refused.get("enum") or [refused["const"]]))
        yield f"Not {values}." if "not" in schema else f"No key may be {values}."
    if "contentEncoding" in schema:
        yield f"In {schema['contentEncoding']}."
    elif "pattern" in schema:
        yield f"Matches {code(schema['pattern'])}."
    if "format" in schema:
        yield f"In the format {code(schema['format'])}."
    if "default" in schema:
        yield f"The default is {code(schema['default'])}."


class Reference:
    def __init__(self, api: Json) -> None:
        self.api = api
        self.calls = [
            (f"{method.upper()} {path}", call)
            for path, methods in api["paths"].items()
            for method, call in methods.items()
        ]
        # The schemas of requests are described at their calls.
        self.call_of = {name_of(schema_of(call["requestBody"])): call["operationId"] for _, call in self.calls}
        # The other objects that the page has linked to so far.
        self.objects: list[str] = []

    def resolve(self, item: Json) -> Json:
        if "$ref" not in item:
            return item
        *_, kind, name = item["$ref"].split("/")
        found: Json = self.api["components"][kind][name]
        return found

    def type_of(self, schema: Json, in_answer: bool) -> str:
        name, resolved = name_of(schema), self.resolve(schema)
        if name in self.call_of:
            return f"the body of [{code(self.call_of[name])}](#{self.call_of[name]})"
        if name and "properties" in resolved:
            if name not in self.objects:
                self.objects.append(name)
            return f"[{name}](#{name.lower()})"
        names = types_of(resolved)
        if names == ["array"] and resolved.get("items"):
            item = self.type_of(resolved["items"], in_answer)
            names = [f"array of {item}s" if item.isalpha() else f"array of {item}"]
        return " or ".join([*names, "null"] if in_answer and "null" in resolved.get("type", []) else names)

    def meaning(self, schema: Json) -> str:
        resolved = self.resolve(schema)
        if name_of(schema) and "properties" in resolved:
            # Fields beside a reference narrow those of its object.
            narrowed = [f"For {code(name)}: {self.meaning(it)}" for name, it in schema.get("properties", {}).items()]
            return " ".join([str(schema.get("description", resolved.get("description", ""))), *narrowed]).strip()
        sentences = [schema.get("description", resolved.get("description")), *rules(resolved)]
        if each := self.meaning(resolved["items"]) if resolved.get("items") else "":
            sentences.append(f"Each item: {each[0].lower()}{each[1:]}")
        return " ".join(filter(None, sentences))

    def rows(self, schema: Json, in_answer: bool, prefix: str = "") -> Iterator[list[str]]:
        """A row for each field, and for the fields of inner objects that have no name."""
        for name, field in schema["properties"].items():
            is_required = name in schema.get("required", [])
            remark = ("" if is_required else ", optional") if in_answer else (", **required**" if is_required else "")
            yield [code(prefix + name), self.type_of(field, in_answer) + remark, self.meaning(field)]
            for inner, separator in (field, "."), (field.get("items", {}), "[]."):
                if "properties" in inner and "$ref" not in inner:
                    yield from self.rows(inner, in_answer, prefix + name + separator)

    def fields(self, schema: Json, in_answer: bool) -> Iterator[str]:
        schema = self.resolve(schema)
        if about := " ".join(filter(None, [schema.get("description"), *rules(schema)])):
            yield about
        if rows := [*self.rows(schema, in_answer)]:
            yield table(["Field of the response" if in_answer else "Field", "Type", "Meaning"], rows)
        for example in schema.get("examples", []):
            yield f"```json\n{json.dumps(example)}\n```"

    def headers(self) -> Iterator[str]:
        components = self.api["components"]
        yield "## Headers"
        rows = [
            [code(f"Authorization: {it['scheme'].title()} KEY"), it["description"]]
            for it in components["securitySchemes"].values()
        ]
        rows += [
            [code(it["name"]), " ".join([it["description"], *rules(it["schema"])])]
            for it in components["parameters"].values()
        ]
        yield table(["Header", "Meaning"], rows)

    def call(self, request: str, call: Json) -> Iterator[str]:
        headers = [f"The call takes the header {code(self.resolve(it)['name'])}." for it in call.get("parameters", [])]
        yield f"### {code(call['operationId'])}"
        yield code(request)
        yield " ".join(filter(None, [call["summary"], call.get("description"), *headers]))
        yield from self.fields(schema_of(call["requestBody"]), in_answer=False)
        yield "\n".join(
            f"- **{status}** with {self.type_of(schema_of(answer), True)}: {answer['description']}"
            for status, answer in call["responses"].items()
            if status.startswith("2")
        )

    def errors(self) -> Iterator[str]:
        answers = {
            status: self.resolve(answer)
            for _, call in self.calls
            for status, answer in call["responses"].items()
            if not status.startswith("2")
        }
        yield "## Errors"
        yield "The [guide](reference/http-api.md#errors) explains each code."
        rows = [[status, self.type_of(schema_of(it), True), it["description"]] for status, it in answers.items()]
        yield table(["Status", "Body", "Meaning"], rows)

    def blocks(self) -> Iterator[str]:
        yield INTRODUCTION.format(description=self.api["info"]["description"])
        overview = [[f"[{code(request)}](#{it['operationId']})", it["summary"]] for request, it in self.calls]
        yield table(["Call", "Effect"], overview)
        yield from self.headers()
        yield "## Calls"
        for request, call in self.calls:
            yield from self.call(request, call)
        yield from self.errors()
        yield "## Objects"
        answers = {name_of(schema_of(self.resolve(it))) for _, call in self.calls for it in call["responses"].values()}
        # The list grows during the loop if an object links to a further one.
        for name in self.objects:
            yield f"### {name}"
            yield from self.fields(self.api["components"]["schemas"][name], in_answer=name in answers)


def page(openapi: str) -> str:
    return "\n\n".join(Reference(json.loads(openapi)).blocks()) + "\n"
