"""Measures an unchanged application with and without a cache. ../README.md explains the method."""
