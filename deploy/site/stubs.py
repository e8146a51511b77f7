"""Turns a stub of the manual into HTML. mdBook would put each of its pages into the navigation."""

import html
import re

PIECE = re.compile(r'(?P<anchor><a id="[\w-]+"></a>)|\[(?P<text>.+?)\]\((?P<link>[^)]+)\)|`(?P<code>[^`]+)`|[<>&]')
HEAD = (
    '<!DOCTYPE html>\n<html lang="en">\n<meta charset="utf-8">\n'
    '<meta name="viewport" content="width=device-width">\n<title>Moved</title>\n<h1>Moved</h1>\n'
)


def inline(text: str) -> str:
    def replace(found: re.Match[str]) -> str:
        if found["link"]:
            address = re.sub(r"\.md(?=#|$)", ".html", found["link"])
            return f'<a href="{html.escape(address)}">{inline(found["text"])}</a>'
        if found["code"]:
            return f"<code>{html.escape(found['code'])}</code>"
        return found["anchor"] or html.escape(found[0])

    return PIECE.sub(replace, text)


def page(markdown: str) -> str:
    """Each line after the title becomes a paragraph. It may have anchors, links and inline code."""
    lines = [line.removeprefix("- ") for line in markdown.splitlines()[1:] if line]
    return HEAD + "".join(f"<p>{inline(line)}</p>\n" for line in lines)
