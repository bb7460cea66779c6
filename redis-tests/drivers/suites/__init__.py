"""Runs the test suites of other projects directly and through the Postgres port."""
