// Classifies a statement by its first words, as docs/writing-an-adapter.md specifies.

export type Kind =
  /** A SELECT or WITH. It counts as `other` unless Forebay says that it only reads. */
  | "read"
  | "write"
  /** Begins a transaction with another isolation level than READ COMMITTED. */
  | "strict"
  | "commit"
  | "rollback"
  | "harmless"
  /** May write, and may change the session. */
  | "other"
  /** Like `other`, and may also commit inside a transaction. */
  | "several";

const TOKEN =
  /--[^\n\r]*|\/\*|'[^']*'|"[^"]*"|\$(?:[a-zA-Z_\P{ASCII}][\w\P{ASCII}]*)?\$|[\w\P{ASCII}][\w$\P{ASCII}]*|[^\s(]/gu;
const COMMENT_MARK = /\/\*|\*\//g;
const PLAIN_BEGIN =
  /^(?: (?:work|transaction|isolation level read committed|read only|read write|,))*$/;

export function classify(text: string): Kind {
  if (hasSeveralStatements(text)) return "several";
  const words = tokens(text);
  switch (words.next().value) {
    case "select":
    case "with":
      return "read";
    case "insert":
    case "update":
    case "delete":
    case "merge":
    case "copy":
      return "write";
    case "begin":
    case "start":
      return PLAIN_BEGIN.test(join(words)) ? "harmless" : "strict";
    case "commit":
    case "end":
      return words.next().value === "prepared" ? "other" : "commit";
    case "rollback":
    case "abort":
      return words.next().value === "prepared" ? "other" : "rollback";
    case "savepoint":
    case "release":
    case "show":
      return "harmless";
    default:
      return "other";
  }
}

function join(words: Iterable<string>): string {
  return Array.from(words, (word) => (word === ";" ? "" : ` ${word}`)).join("");
}

function hasSeveralStatements(text: string): boolean {
  if (!/;\s*[^\s;]/.test(text)) return false;
  let ended = false;
  for (const token of tokens(text)) {
    if (token === ";") ended = true;
    // A setting decides whether a backslash escapes a quote, so the string's end is unknown.
    else if (ended || (token.startsWith("'") && token.endsWith("\\'"))) return true;
  }
  return false;
}

/** Yields tokens in lower case, without comments, dollar quotes and opening parentheses. */
function* tokens(text: string): Generator<string, undefined> {
  for (let position = 0; ;) {
    TOKEN.lastIndex = position;
    const token = TOKEN.exec(text)?.[0];
    if (token === undefined) return;
    position = TOKEN.lastIndex;
    if (token === "/*") position = endOfComment(text, position);
    else if (token.length > 1 && token.startsWith("$")) position = after(token, text, position);
    else if (!token.startsWith("--")) yield token.toLowerCase();
  }
}

function after(mark: string, text: string, from: number): number {
  const position = text.indexOf(mark, from);
  return position < 0 ? text.length : position + mark.length;
}

// Postgres' comments nest.
function endOfComment(text: string, from: number): number {
  COMMENT_MARK.lastIndex = from;
  for (let depth = 1; depth > 0;) {
    const mark = COMMENT_MARK.exec(text);
    if (!mark) return text.length;
    depth += mark[0] === "/*" ? 1 : -1;
  }
  return COMMENT_MARK.lastIndex;
}
