// The error of this package.

export class ClientError extends Error {
  override name = "ClientError";
  /** A code of this package, of the node or of your application. Later versions add codes. */
  declare readonly code: string;
  /** After `send`: the backend may have handled the event. */
  declare readonly mayHaveHappened: boolean;

  /** `cause` is what the server has sent, or the exception behind this error. */
  constructor(code: string, message = code, options: { cause?: unknown; mayHaveHappened?: boolean } = {}) {
    super(message, options);
    this.code = code;
    this.mayHaveHappened = !!options.mayHaveHappened;
  }
}

/** An event cannot be encoded. */
export const badEvent = (cause: unknown) => new ClientError("BadEvent", String(cause), { cause });
