from typing import Any

from django.contrib.syndication.views import Feed
from django.http import HttpRequest, HttpResponse
from django.shortcuts import get_object_or_404, redirect
from django.urls import include, path
from wagtail import urls as page_urls
from wagtail.admin import urls as admin_urls
from wagtail.api.v2.router import WagtailAPIRouter
from wagtail.api.v2.views import PagesAPIViewSet
from wagtail.documents import urls as document_urls
from wagtail.documents.api.v2.views import DocumentsAPIViewSet
from wagtail.images.api.v2.views import ImagesAPIViewSet

from .models import ARTICLES_ON_A_PAGE, ArticlePage, articles


class LatestArticles(Feed):
    title = "Magazine"
    link = "/"

    def items(self) -> Any:
        return articles()[:ARTICLES_ON_A_PAGE]

    def item_link(self, article: ArticlePage) -> Any:
        return article.full_url


def add_comment(request: HttpRequest, slug: str) -> HttpResponse:
    article = get_object_or_404(ArticlePage, slug=slug)
    article.reader_comments.create(text=request.POST["text"])
    return redirect(article.url)


api = WagtailAPIRouter("api")
api.register_endpoint("pages", PagesAPIViewSet)
api.register_endpoint("images", ImagesAPIViewSet)
api.register_endpoint("documents", DocumentsAPIViewSet)

urlpatterns = [
    path("admin/", include(admin_urls)),
    path("documents/", include(document_urls)),
    path("api/", api.urls),
    path("feed/", LatestArticles()),
    path("comments/<slug:slug>/", add_comment),
    path("", include(page_urls)),
]
