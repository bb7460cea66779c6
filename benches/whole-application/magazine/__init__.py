"""A Wagtail site with the usual kinds of pages. Only settings.py knows about caches."""
