import { counts } from "./counters.js";
import { log } from "./log.js";

/** One failure can be a stale connection, but two in a row mean that the cache is in trouble. */
const FAILURES_TO_OPEN = 2;
const FIRST_PAUSE_MS = 1_000;
const LONGEST_PAUSE_MS = 30_000;

/** Stops calls to a failing cache, so that it delays only the first few requests. */
export class CircuitBreaker {
  #failures = 0;
  #pause = FIRST_PAUSE_MS;
  #retryAt = 0;

  /** Returns the result of `call`, or undefined if it fails or the breaker is open. */
  async guard<T>(call: () => Promise<T>): Promise<T | undefined> {
    const isTrial = this.#isOpen;
    if (isTrial) {
      if (performance.now() < this.#retryAt) return undefined;
      this.#retryAt = Infinity;
    }
    try {
      const result = await call();
      this.#succeed();
      return result;
    } catch (error) {
      counts.failures++;
      // Calls that were under way when the breaker opened don't lengthen the pause.
      if (isTrial || !this.#isOpen) this.#fail(error);
      return undefined;
    }
  }

  get #isOpen(): boolean {
    return this.#failures >= FAILURES_TO_OPEN;
  }

  #succeed(): void {
    if (this.#isOpen) log("the cache answers again");
    this.#failures = 0;
    this.#pause = FIRST_PAUSE_MS;
  }

  #fail(error: unknown): void {
    this.#failures++;
    if (!this.#isOpen) return;
    log(`reads go to Postgres for ${this.#pause} ms, because the cache failed: ${String(error)}`);
    this.#retryAt = performance.now() + this.#pause;
    this.#pause = Math.min(2 * this.#pause, LONGEST_PAUSE_MS);
  }
}
