// Prints the recording of Prisma's calls. Run it in the folder that has the generated client.
import assert from "node:assert";
import { createRequire } from "node:module";

const load = createRequire(`${process.cwd()}/`);
const { PrismaClient } = load("@prisma/client");
const { PrismaPg } = load("@prisma/adapter-pg");
const { Pool } = load("pg");

const executions = [];

// Keeps each statement with the texts of its columns, and then decodes them with Prisma's parsers.
class RecordingPool extends Pool {
  async query(query, values = query.values) {
    const result = await super.query({ ...query, types: { getTypeParser: () => String } }, values);
    executions.push({ sql: query.text, values, rows: result.rows });
    const parsers = result.fields.map((field) => query.types.getTypeParser(field.dataTypeID, "text"));
    const decode = (text, column) => (text === null ? null : parsers[column](text));
    return { ...result, rows: result.rows.map((row) => row.map(decode)) };
  }
}

const pool = new RecordingPool();
const { authors, books, books_tags, reviews } = new PrismaClient({ adapter: new PrismaPg(pool) });
const select = { id: true, title: true };
const titles = (where) => books.findMany({ select, where });
const newest = { orderBy: { id: "desc" }, take: 2 };

const calls = {
  get: () => authors.findUnique({ where: { id: 9007199254740993n } }),
  uuid: () => authors.findFirst({ where: { uid: "00000000-0000-4000-8000-00000000000a", active: true } }),
  missing: () => books_tags.findUnique({ where: { book_id_tag_id: { book_id: 1, tag_id: 2 } } }),
  include: () => books.findUnique({ where: { id: 3 }, include: { author: true } }),
  nested: () =>
    authors.findUnique({ where: { id: 2 }, include: { books: { ...newest, include: { reviews: newest } } } }),
  in_list: () => titles({ id: { in: [2, 3, 4, 5, 6, 7, 8, 9, 10, 11] }, status: { notIn: ["draft", "archived"] } }),
  page: () =>
    books.findMany({ where: { status: "published" }, orderBy: [{ price: "desc" }, { id: "asc" }], skip: 3, take: 3 }),
  cursor: () => reviews.findMany({ ...newest, cursor: { id: 10 }, skip: 1 }),
  many_to_many: () => titles({ tags: { some: { tag: { name: "lang:rust" } } } }),
  every: () => titles({ reviews: { every: { stars: { gte: 2 } } } }),
  none: () => authors.findMany({ where: { books: { none: {} } } }),
  join: () => titles({ author: { name: "Zoë Roy" } }),
  blank: () => titles({ OR: [{ subtitle: "" }, { subtitle: null }], NOT: { status: "draft" } }),
  search: () =>
    titles({ OR: [{ title: { contains: '"sql"', mode: "insensitive" } }, { title: { startsWith: "Rust:" } }] }),
  count: () => books.count({ where: { price: { gte: 9.9, lte: "25.00" } } }),
  aggregate: () =>
    books.aggregate({ where: { author_id: 2 }, _avg: { pages: true }, _sum: { price: true }, _count: true }),
  having: () => reviews.groupBy({ by: ["book_id"], _avg: { stars: true }, having: { stars: { _avg: { gt: 2.5 } } } }),
  relation_count: () => authors.findMany({ select: { name: true, _count: { select: { books: true } } } }),
  order_by_count: () => books.findMany({ select, orderBy: [{ reviews: { _count: "desc" } }, { id: "asc" }], take: 5 }),
  time_range: () => titles({ published_at: { gte: new Date("2025-01-01"), lt: new Date("2025-03-15T12:30:00.5Z") } }),
  date: () => authors.findMany({ where: { born: { lt: new Date("1990-01-01") } } }),
  json_path: () => titles({ details: { path: ["language"], equals: "en" } }),
  json_number: () => titles({ details: { path: ["print", "edition"], gte: 2 } }),
  array_has: () => titles({ formats: { has: "ebook" } }),
  array_some: () => titles({ OR: [{ formats: { hasSome: ["ebook", "large print"] } }, { formats: { isEmpty: true } }] }),
};

// JSON.stringify refuses a BigInt.
const plain = (_, value) => (typeof value === "bigint" ? String(value) : value);

for (const [callName, call] of Object.entries(calls)) {
  const name = `prisma_${callName}`;
  await call();
  assert.equal(executions.length, 1, name);
  const { sql, values, rows } = executions.pop();
  console.log(JSON.stringify({ name, sql, key: `${name}:${JSON.stringify(values, plain)}`, rows }));
}
await pool.end();
