"""The site's Django calls, by their names in workload.toml. Each call sends one statement."""

from collections.abc import Callable
from typing import Any

from django.db.models import BigIntegerField, Count, Exists, OuterRef, Value
from django.db.models.functions import Now

from .models import Article, Comment, Favourite, Follow, Tag, User

# Sample arguments, which become placeholders in workload.toml.
USER, AUTHOR, ARTICLE, COMMENT, TAG, MINIMUM = 101, 102, 201, 301, 41, 5

CARD = ("id", "slug", "title", "published_at", "author__username")
GUEST = Value(None, BigIntegerField())
published = Article.objects.filter(status="published").order_by("-published_at", "-id")
drafts = Article.objects.filter(author=AUTHOR, status="draft")
comments = Comment.objects.filter(article=ARTICLE)


def newest(rows: Any) -> Any:
    """Selects the newest row in a subquery, because the driver does not track generated ids."""
    return rows.model.objects.filter(pk=rows.order_by("-id").values("pk")[:1])


def add(row: Any) -> object:
    return type(row).objects.bulk_create([row], ignore_conflicts=True)


CALLS: dict[str, Callable[[], object]] = {
    "article": lambda: published.values(*CARD, "body", "author__bio", "author__image").get(slug="slug-201"),
    "article_tags": lambda: list(Tag.objects.filter(article=ARTICLE).order_by("name")),
    "comments": lambda: list(
        comments.order_by("-id").values("id", "body", "created_at", "user__username", "user__image")[:20]
    ),
    "favourite_count": lambda: Favourite.objects.filter(article=ARTICLE).count(),
    "is_favourite": lambda: Favourite.objects.filter(user=USER, article=ARTICLE).exists(),
    "profile": lambda: User.objects.only("username", "bio", "image").get(username="user102"),
    "session_user": lambda: User.objects.get(pk=USER),
    "feed": lambda: list(published.filter(author__followers__user=USER).values(*CARD)[:10]),
    "drafts": lambda: list(drafts.order_by("-id").only("title", "body")[:10]),
    "short_link": lambda: published.values("slug").get(code="a201"),
    "guest_articles": lambda: list(
        published.filter(author=AUTHOR).values(
            *CARD, is_favourite=Exists(Favourite.objects.filter(article=OuterRef("pk"), user=GUEST))
        )[:5]
    ),
    "follower_count": lambda: Follow.objects.filter(author=AUTHOR).count(),
    "popular_tags": lambda: list(
        Tag.objects.annotate(uses=Count("article")).filter(uses__gte=MINIMUM).order_by("-uses", "id")[:20]
    ),
    "login": lambda: User.objects.filter(pk=USER).update(last_login=Now()),
    "edit_profile": lambda: User.objects.filter(pk=USER).update(bio="text", image="image"),
    "comment": lambda: Comment.objects.create(article_id=ARTICLE, user_id=USER, body="text", created_at=Now()),
    "edit_comment": lambda: Comment.objects.filter(pk=COMMENT).update(body="text"),
    "delete_comment": lambda: newest(comments).delete(),
    "favourite": lambda: add(Favourite(user_id=USER, article_id=ARTICLE)),
    "unfavourite": lambda: newest(Favourite.objects.filter(user=USER)).delete(),
    "follow": lambda: add(Follow(user_id=USER, author_id=AUTHOR)),
    "unfollow": lambda: newest(Follow.objects.filter(user=USER)).delete(),
    "new_draft": lambda: Article.objects.create(author_id=AUTHOR, slug="new-slug", title="title", body="text"),
    "save_draft": lambda: newest(drafts).filter(status="draft").update(body="text"),
    "publish": lambda: newest(drafts).update(status="published", published_at=Now()),
    "edit_article": lambda: Article.objects.filter(pk=ARTICLE).update(title="title"),
    "tag_article": lambda: Article(pk=ARTICLE).tags.add(TAG),
}
