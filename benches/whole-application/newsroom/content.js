// Fills the database, and writes the names that requests need: node content.js ARTICLES CATALOG

/// <reference path="packages.d.ts" />
const { writeFileSync } = require("node:fs");
const { createStrapi } = require("@strapi/strapi");

/** @typedef {import("@strapi/strapi").Row} Row */

const READERS = 50;
const FIRST_DATE = Date.UTC(2020, 0, 1);
const DAY_MILLISECONDS = 86_400_000;
const COMMENTS_OF_AN_ARTICLE = 2;
const WORDS = Array.from({ length: 300 }, (_, number) => `word${number}`);

async function main() {
  process.chdir(__dirname);
  const strapi = await createStrapi().load();
  const users = await addReaders(strapi);
  /** @type {(type: string, data: object) => Promise<Row>} */
  const add = (type, data) => strapi.documents(`api::${type}.${type}`).create({ data, status: "published" });
  /** @type {(type: string, count: number, data?: object) => Promise<Row[]>} */
  const addNamed = (type, count, data) => times(count, (number) => add(type, { name: `${type}${number}`, ...data }));

  const authors = await addNamed("author", 40, { biography: text(60) });
  const sections = await addNamed("section", 8);
  const tags = await addNamed("tag", 60);
  const pages = await addNamed("page", 10, { body: text(150) });
  const articles = await times(Number(process.argv[2]), async (number) => {
    const slug = `article-${number}`;
    // No two articles share a date, so that each list has only one right order.
    const date = new Date(FIRST_DATE + number * DAY_MILLISECONDS).toISOString().slice(0, 10);
    const { documentId } = await add("article", {
      title: `Article ${number}`,
      slug,
      date,
      intro: text(20),
      body: text(300),
      author: choose(authors).id,
      section: choose(sections).id,
      tags: [...new Set([choose(tags).id, choose(tags).id, choose(tags).id])],
    });
    await times(COMMENTS_OF_AN_ARTICLE, () => add("comment", { text: text(30), article: documentId }));
    return { id: documentId, slug, date };
  });

  const months = [...new Set(articles.map(({ date }) => date.slice(0, 7)))].reverse();
  const names = { articles, authors, sections, tags, pages, months, users, words: WORDS };
  writeFileSync(process.argv[3], JSON.stringify(names));
  // `strapi.destroy()` would close the pool while the hooks of the last commit still read.
  process.exit();
}

/**
 * Returns a token for each user.
 * @param {import("@strapi/strapi").Strapi} strapi
 */
async function addReaders(strapi) {
  const role = await strapi.db.query("plugin::users-permissions.role").findOne({ where: { type: "authenticated" } });
  for (const type of Object.keys(strapi.contentTypes).filter((type) => type.startsWith("api::"))) {
    for (const action of ["find", "findOne", "create", "update"]) {
      const data = { action: `${type}.${action}`, role: role.id };
      await strapi.db.query("plugin::users-permissions.permission").create({ data });
    }
  }
  return times(READERS, async (number) => {
    const data = { username: `reader${number}`, email: `reader${number}@example.com`, confirmed: true, role: role.id };
    const { id } = await strapi.db.query("plugin::users-permissions.user").create({ data });
    return strapi.service("plugin::users-permissions.jwt").issue({ id }, { expiresIn: "10y" });
  });
}

/** @type {<T>(count: number, make: (number: number) => Promise<T>) => Promise<T[]>} */
async function times(count, make) {
  const results = [];
  for (let number = 0; number < count; number++) results.push(await make(number));
  return results;
}

// Park and Miller's generator, because Math.random has no seed.
let state = 1;

/** @type {<T>(values: T[]) => T} */
function choose(values) {
  state = (state * 48_271) % 2_147_483_647;
  return values[state % values.length];
}

/** @param {number} words */
function text(words) {
  return Array.from({ length: words }, () => choose(WORDS)).join(" ");
}

main();
