"""The Django application of the publishing site."""
