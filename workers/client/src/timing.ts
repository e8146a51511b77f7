// Delays between attempts.

/** The milliseconds to wait after `failures` earlier failures. The jitter keeps pages from retrying together. */
export function backoff(failures: number, first = 250, longest = 5000): number {
  return (Math.min(first * 1.6 ** failures, longest) * (1 + Math.random())) / 2;
}

/** Resolves early if one of the signals aborts. */
export function sleep(ms: number, ...signals: AbortSignal[]): Promise<void> {
  return new Promise((resolve) => {
    for (const signal of signals) if (signal.aborted) return resolve();
    const timer = setTimeout(wake, ms);
    for (const signal of signals) signal.addEventListener("abort", wake);

    function wake() {
      clearTimeout(timer);
      for (const signal of signals) signal.removeEventListener("abort", wake);
      resolve();
    }
  });
}
