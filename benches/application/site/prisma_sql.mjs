// Prints the SQL of the site's Prisma calls, one JSON line each, by their names in workload.toml.
// Run it in the folder that has the generated client. It connects with the PG* variables.
import { createRequire } from "node:module";

const load = createRequire(`${process.cwd()}/`);
const { PrismaClient } = load("@prisma/client");
const { PrismaPg } = load("@prisma/adapter-pg");
const db = new PrismaClient({ adapter: new PrismaPg({}), log: [{ emit: "event", level: "query" }] });

// Sample arguments, which become placeholders in workload.toml.
const [user_id, author_id, article_id, skip] = [101, 102, 201, 30];

const status = "published";
const card = { id: true, slug: true, title: true, published_at: true };
const author = { select: { username: true } };
const page = { select: card, orderBy: [{ published_at: "desc" }, { id: "desc" }], take: 10 };
const newest = { orderBy: { id: "desc" }, take: 10 };

const calls = {
  latest: () => db.article.findMany({ ...page, select: { ...card, author }, where: { status }, skip }),
  author_articles: () => db.article.findMany({ ...page, where: { status, author: { username: "user102" } } }),
  tag_articles: () =>
    db.article.findMany({ ...page, where: { status, tags: { some: { tag: { name: "tag-41" } } } }, skip }),
  account: () => db.user.findUnique({ where: { email: "user101@example.com" }, select: { id: true, username: true } }),
  cards: () =>
    db.article.findMany({ select: card, where: { status, id: { in: [201, 202, 203] } }, orderBy: { id: "asc" } }),
  comment_count: () => db.comment.count({ where: { article_id } }),
  is_following: () => db.follow.findUnique({ where: { user_id_author_id: { user_id, author_id } } }),
  following: () => db.follow.findMany({ ...newest, where: { user_id }, select: { author } }),
  reading_list: () => db.favourite.findMany({ ...newest, where: { user_id }, select: { article: { select: card } } }),
  user_comments: () => db.comment.findMany({ ...newest, where: { user_id } }),
  preview: () =>
    db.article.findUnique({
      where: { slug: "slug-201", status },
      select: { ...card, author, tags: { select: { tag: true }, orderBy: { id: "asc" } } },
    }),
  tag: () => db.tag.findUnique({ where: { name: "tag-41" } }),
  recent_comments: () => db.comment.findMany({ ...newest, skip }),
};

let current = "";
db.$on("query", (/** @type {{query: string, params: string}} */ event) => {
  console.log(JSON.stringify({ name: current, sql: event.query, parameters: JSON.parse(event.params) }));
});
for (const [name, call] of Object.entries(calls)) {
  current = name;
  await call();
}
await db.$disconnect();
