"""The cases that every adapter passes. README.md explains them."""
