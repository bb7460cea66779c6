module.exports = { "users-permissions": { config: { jwtSecret: "only for the benchmark" } } };
