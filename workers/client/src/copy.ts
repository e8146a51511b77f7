// Copies the arguments of an event that leaves later, because the page may change them meanwhile.

/** Throws for a cycle. `structuredClone` would throw for the proxies of Vue and Svelte, and ignore `toJSON`. */
export function copy(value: unknown): unknown {
  if (Array.isArray(value)) return value.map(copy);
  if (value instanceof ArrayBuffer) return value.slice(0);
  // This works for each typed array. The own `slice` of a `Buffer` would share the memory.
  if (ArrayBuffer.isView(value) && "length" in value) return Uint8Array.prototype.slice.call(value);
  // A subclass can have its own format, such as one with a time zone.
  if (value?.constructor === Date) return new Date(value as Date);
  const object = value as { toJSON?: unknown };
  const json: unknown = typeof object?.toJSON === "function" ? object.toJSON() : value;
  if ({}.toString.call(json) !== "[object Object]") return json;
  return Object.fromEntries(Object.entries(json as object).map(([key, item]) => [key, copy(item)]));
}
