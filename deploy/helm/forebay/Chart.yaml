apiVersion: v2
name: forebay
description: A Redis-wire-compatible, distributed, read-through cache in front of Postgres
type: application
# Both versions are that of Cargo.toml, which `make test-deploy` checks.
version: 0.16.0
appVersion: 0.16.0
kubeVersion: ">=1.30.0-0"
keywords: [cache, redis, postgres]
