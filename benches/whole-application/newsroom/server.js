// Starts Strapi.

/// <reference path="packages.d.ts" />
const { createStrapi } = require("@strapi/strapi");

process.chdir(__dirname);
process.env.PORT = process.argv[2];
createStrapi().start();
