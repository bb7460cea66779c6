"""Runs Django's and SQLAlchemy's own tests with the Python adapter."""
