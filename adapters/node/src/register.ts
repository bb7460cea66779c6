// `node --require forebay/register` makes every user of `pg` read through the node at FOREBAY_URL.
// It serves applications that create their own clients, such as Strapi and Directus.

import pg from "pg";
import { driver } from "./index.js";

const url = process.env.FOREBAY_URL;
if (url) {
  const { Client, Pool } = driver(url);
  Object.assign(pg, { Client, Pool });
}
