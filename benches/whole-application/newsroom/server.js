// Starts Strapi. With `--require forebay/register`, its reads go through Forebay.

/// <reference path="packages.d.ts" />
const { counters } = require("forebay");
const { createStrapi } = require("@strapi/strapi");

process.chdir(__dirname);
process.env.PORT = process.argv[2];
const strapi = createStrapi();
// Only the benchmark's report needs this route.
strapi.server.router.get("/counters", (context) => {
  context.body = counters();
});
strapi.start();
