"""The error that ends a trial."""


class Failure(Exception):
    """Its text is a sentence for the user, which says what to do."""
