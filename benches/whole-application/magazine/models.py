from typing import Any

from django.core.paginator import Paginator
from django.db import models
from django.http import HttpRequest, HttpResponse
from django.shortcuts import get_object_or_404
from modelcluster.contrib.taggit import ClusterTaggableManager
from modelcluster.fields import ParentalKey
from taggit.models import TaggedItemBase
from wagtail import blocks
from wagtail.api import APIField
from wagtail.contrib.forms.models import AbstractForm, AbstractFormField
from wagtail.contrib.routable_page.models import RoutablePageMixin, path
from wagtail.documents.blocks import DocumentChooserBlock
from wagtail.fields import RichTextField, StreamField
from wagtail.images.blocks import ImageChooserBlock
from wagtail.models import Page
from wagtail.search import index
from wagtail.snippets.models import register_snippet

ARTICLES_ON_A_PAGE = 10


@register_snippet
class Author(models.Model):
    name = models.CharField(max_length=100)
    biography = models.TextField()
    portrait = models.ForeignKey("wagtailimages.Image", on_delete=models.PROTECT, related_name="+")


class ArticleTag(TaggedItemBase):
    content_object = ParentalKey("ArticlePage", on_delete=models.CASCADE, related_name="tagged_items")


class ArticlePage(Page):
    date = models.DateField(db_index=True)
    intro = models.CharField(max_length=250)
    author = models.ForeignKey(Author, on_delete=models.PROTECT, related_name="articles")
    image = models.ForeignKey("wagtailimages.Image", on_delete=models.PROTECT, related_name="+")
    tags = ClusterTaggableManager(through=ArticleTag)
    body = StreamField(
        [
            ("text", blocks.RichTextBlock()),
            ("image", ImageChooserBlock()),
            ("document", DocumentChooserBlock()),
            ("related", blocks.ListBlock(blocks.PageChooserBlock())),
        ]
    )

    content_panels = [*Page.content_panels, "intro"]
    search_fields = [*Page.search_fields, index.SearchField("intro"), index.FilterField("date")]
    api_fields = [APIField(name) for name in ("date", "intro", "author", "image", "tags", "body")]

    def sorted_tags(self) -> Any:
        return self.tags.order_by("name")

    def latest_comments(self) -> Any:
        return self.reader_comments.order_by("-id")[:5]


class ReaderComment(models.Model):
    article = models.ForeignKey(ArticlePage, on_delete=models.CASCADE, related_name="reader_comments")
    text = models.TextField()


class HomePage(RoutablePageMixin, Page):
    def latest(self) -> Any:
        return articles()[:ARTICLES_ON_A_PAGE]

    @path("tags/<slug:tag>/")
    def by_tag(self, request: HttpRequest, tag: str) -> HttpResponse:
        return self.render_list(request, articles().filter(tags__slug=tag))

    @path("authors/<int:author>/")
    def by_author(self, request: HttpRequest, author: int) -> HttpResponse:
        profile = get_object_or_404(Author, pk=author)
        return self.render_list(request, articles().filter(author=profile), author=profile)

    @path("archive/<int:year>/<int:month>/")
    def by_month(self, request: HttpRequest, year: int, month: int) -> HttpResponse:
        return self.render_list(request, articles().filter(date__year=year, date__month=month))

    @path("search/")
    def by_search(self, request: HttpRequest) -> HttpResponse:
        return self.render_list(request, articles().search(request.GET["query"], order_by_relevance=False))

    def render_list(self, request: HttpRequest, found: Any, **context: Any) -> HttpResponse:
        context["articles"] = paginate(request, found)
        return self.render(request, template="magazine/section_page.html", context_overrides=context)


class SectionPage(Page):
    def get_context(self, request: HttpRequest) -> Any:
        return super().get_context(request) | {"articles": paginate(request, articles().child_of(self))}


class StandardPage(Page):
    body = RichTextField()


class FormField(AbstractFormField):
    page = ParentalKey("FormPage", on_delete=models.CASCADE, related_name="form_fields")


class FormPage(AbstractForm):
    pass


def articles() -> Any:
    return ArticlePage.objects.live().public().order_by("-date")


def paginate(request: HttpRequest, found: Any) -> Any:
    return Paginator(found, ARTICLES_ON_A_PAGE).get_page(request.GET.get("page"))
