"""The database backend for Django: `"ENGINE": "forebay.django"`."""
