"""The tables of the publishing site."""

# Django has no type annotations.
# mypy: allow-subclassing-any
from django.db import models


class CitextField(models.Field):
    def db_type(self, connection: object) -> str:
        return "citext"


class CodeField(models.Field):
    def db_type(self, connection: object) -> str:
        return "char(8)"


class User(models.Model):
    username = models.CharField(max_length=40, unique=True, db_collation="case_insensitive")
    email = CitextField(unique=True)
    bio = models.TextField()
    image = models.CharField(max_length=200)
    last_login = models.DateTimeField(null=True)


class Follow(models.Model):
    user = models.ForeignKey(User, models.CASCADE, related_name="following")
    author = models.ForeignKey(User, models.CASCADE, related_name="followers")

    class Meta:
        unique_together = [("user", "author")]


class Tag(models.Model):
    name = models.SlugField(unique=True)


class Article(models.Model):
    author = models.ForeignKey(User, models.CASCADE)
    slug = models.SlugField(unique=True)
    code = CodeField(unique=True, null=True)
    title = models.CharField(max_length=200)
    body = models.TextField()
    status = models.CharField(max_length=10, default="draft")
    published_at = models.DateTimeField(null=True, db_index=True)
    tags = models.ManyToManyField(Tag)


class Comment(models.Model):
    article = models.ForeignKey(Article, models.CASCADE)
    user = models.ForeignKey(User, models.CASCADE)
    body = models.TextField()
    created_at = models.DateTimeField()


class Favourite(models.Model):
    user = models.ForeignKey(User, models.CASCADE)
    article = models.ForeignKey(Article, models.CASCADE)

    class Meta:
        unique_together = [("user", "article")]
