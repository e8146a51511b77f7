// Reads the acks of nodes and applications.

import { ClientError } from "./errors.js";

export interface Outcome {
  value?: unknown;
  error?: ClientError;
  /** The failure is temporary. */
  retry?: boolean;
}

interface Failure {
  code?: unknown;
  message?: unknown;
  retry?: unknown;
}

/** An ack is a failure if it has an `error`: `{error: {code, message, retry}}`, or `{error: code, message}`. */
export function readAck(value: unknown): Outcome {
  const ack = value as { error?: string | Failure; message?: unknown } | null | undefined;
  if (!ack?.error) return { value };
  const failure: Failure = typeof ack.error === "string" ? { code: ack.error, message: ack.message } : ack.error;
  const code = String(failure.code ?? "Refused");
  const message = String(failure.message ?? code);
  return { error: new ClientError(code, message, { cause: ack.error }), retry: failure.retry === true };
}
