import type { EventEmitter } from "node:events";
import type { FieldDef } from "pg";
import type { Column, Table, Value } from "./cache.js";

/** Postgres' transaction status: idle, in a transaction, or in a failed one. */
export type Status = "I" | "T" | "E";

/** An event of pg's `Connection`. Most are messages from Postgres. */
export type Message =
  | [name: "rowDescription", body: { fields: FieldDef[] }]
  | [name: "dataRow", body: { fields: Value[] }]
  | [name: "commandComplete", body: { text: string }]
  | [name: "readyForQuery", body: { status: Status }]
  | [name: "errorMessage" | "error", body: Error]
  | [name: "end"];

type FieldClass = new (...args: [...Column, format: string]) => FieldDef;

const RESPONSE = new Set<Message[0]>([
  "rowDescription",
  "dataRow",
  "commandComplete",
  "errorMessage",
  "readyForQuery",
]);

/**
 * Stands between pg's connection and its client, and can delay, capture and add messages.
 *
 * A hit reaches the client as the messages that Postgres would send, and a commit waits for SYNC
 * because its last message is delayed. The client's own code therefore keeps the order of queries,
 * applies timeouts and type parsers, and builds the results.
 */
export class Wire {
  readonly #emit: (...message: Message) => void;
  readonly #observe: (message: Message) => Promise<void> | undefined;
  #delayed?: Message[];
  #capture?: { response: Message[]; resolve: (response: Message[]) => void };
  /** pg doesn't export this class, so it comes from the response to the check. */
  #Field?: FieldClass;

  /** If `observe` returns a promise, that message and all later ones wait for it. */
  constructor(connection: EventEmitter, observe: (message: Message) => Promise<void> | undefined) {
    this.#emit = connection.emit.bind(connection);
    this.#observe = observe;
    connection.emit = (...message: unknown[]) => {
      this.#receive(message as Message);
      return true;
    };
  }

  /** Returns the response to the query that `send` sends. The client does not see it. */
  capture(send: () => void): Promise<Message[]> {
    return new Promise((resolve) => {
      this.#capture = { response: [], resolve };
      send();
    });
  }

  /** Passes messages to the client as if Postgres had just sent them. */
  replay(messages: Message[]): void {
    for (const message of messages) this.#receive(message);
  }

  /** Returns the messages in which Postgres would send `table`. */
  encode({ columns, rows }: Table): Message[] {
    const Field = this.#Field as FieldClass;
    return [
      ["rowDescription", { fields: columns.map((column) => new Field(...column, "text")) }],
      ...rows.map((fields): Message => ["dataRow", { fields }]),
      ["commandComplete", { text: `SELECT ${rows.length}` }],
    ];
  }

  #receive(message: Message): void {
    if (this.#delayed) this.#delayed.push(message);
    else if (!this.#captures(message)) this.#deliver(message);
  }

  #captures(message: Message): boolean {
    if (!this.#capture) return false;
    const { response, resolve } = this.#capture;
    const [name, body] = message;
    if (name === "end" || name === "error") {
      // The active query gets Postgres' reason for closing the connection, if there is one.
      this.#capture = undefined;
      this.replay([...response.filter(([name]) => name === "errorMessage"), message]);
      return true;
    }
    if (!RESPONSE.has(name)) return false;
    response.push(message);
    if (name === "rowDescription") this.#Field ??= body.fields[0]?.constructor as FieldClass;
    if (name === "readyForQuery") {
      this.#capture = undefined;
      resolve(response);
    }
    return true;
  }

  #deliver(message: Message): void {
    const wait = this.#observe(message);
    if (!wait) return this.#emit(...message);
    const delayed: Message[] = (this.#delayed = []);
    void wait.then(() => {
      this.#delayed = undefined;
      try {
        this.#emit(...message);
      } finally {
        this.replay(delayed);
      }
    });
  }
}

/** Returns the table in a response, or else Postgres' error. */
export function decode(response: Message[]): Table | Error {
  const table: Table = { columns: [], rows: [] };
  for (const [name, body] of response) {
    if (name === "errorMessage") return body;
    if (name === "rowDescription") table.columns = body.fields.map(toColumn);
    if (name === "dataRow") table.rows.push(body.fields);
  }
  return table;
}

function toColumn(field: FieldDef): Column {
  const { name, tableID, columnID, dataTypeID, dataTypeSize, dataTypeModifier } = field;
  return [name, tableID, columnID, dataTypeID, dataTypeSize, dataTypeModifier];
}
