// The warnings that a worker inside the test's process prints, and that are no process warnings.

/** Keeps them out of the test's output, and returns their growing list. */
export function printedWarnings(t) {
  const lines = [];
  const { write } = process.stderr;
  t.mock.method(process.stderr, "write", (text, ...rest) =>
    String(text).startsWith("FlotillaWarning") ? lines.push(text) : write.call(process.stderr, text, ...rest),
  );
  return lines;
}
