"""Fills the site. `generate` runs in Django's shell, and writes the names that requests need."""

import datetime
import io
import json
import random
from pathlib import Path
from typing import Any

from django.contrib.auth.models import User
from django.core.files.base import ContentFile
from django.core.files.images import ImageFile
from django.test import Client
from PIL import Image as Picture
from wagtail.contrib.redirects.models import Redirect
from wagtail.documents.models import Document
from wagtail.images.models import Image
from wagtail.models import Page, Site

from .models import ArticlePage, Author, FormField, FormPage, HomePage, ReaderComment, SectionPage, StandardPage

READERS = 50
SECTIONS = 8
STANDARD_PAGES = 10
AUTHORS = 40
IMAGES = 60
DOCUMENTS = 20
REDIRECTS = 50
WORDS = [f"word{number}" for number in range(300)]
TAGS = [f"tag{number}" for number in range(60)]
FIRST_PUBLISHED = datetime.datetime(2020, 1, 1, tzinfo=datetime.UTC)
# The templates' sizes. A page that lacks one would write during a GET.
RENDITIONS = ["fill-160x90", "width-640"]

rng = random.Random(1)


def generate(count: int, catalog: str) -> None:
    home = add_home()
    library = Library()
    sections = [add(home, SectionPage(title=f"Section {number}", show_in_menus=True)) for number in range(SECTIONS)]
    articles: list[ArticlePage] = []
    for number in range(count):
        articles.append(add(rng.choice(sections), library.article(number, articles or sections)))
    ReaderComment.objects.bulk_create(ReaderComment(article=rng.choice(articles), text=text(30)) for _ in articles * 3)
    pages = [add(home, StandardPage(title=f"About {number}", body=paragraph(home))) for number in range(STANDARD_PAGES)]
    add(home, FormPage(title="Contact", form_fields=[FormField(label="Message", field_type="multiline")]))
    redirects = [Redirect.add_redirect(f"/old/{article.slug}", article) for article in articles[:REDIRECTS]]
    names = {
        "articles": [{"id": article.id, "slug": article.slug, "url": article.url} for article in articles],
        "sections": [{"id": section.id, "url": section.url} for section in sections],
        "pages": [page.url for page in pages],
        "months": sorted({article.date.strftime("%Y/%m") for article in articles}, reverse=True),
        "authors": [author.id for author in library.authors],
        "images": [image.id for image in library.images],
        "documents": [document.url for document in library.documents],
        "redirects": [redirect.old_path for redirect in redirects],
        "tags": TAGS,
        "words": WORDS,
        "editor": log_in(User.objects.create_superuser("editor")),
        "users": [log_in(User.objects.create_user(f"reader{number}")) for number in range(READERS)],
    }
    Path(catalog).write_text(json.dumps(names))


class Library:
    """The images, documents and authors that articles share."""

    def __init__(self) -> None:
        self.images = [add_image(number) for number in range(IMAGES)]
        self.documents = [
            Document.objects.create(title=f"Report {number}", file=ContentFile(text(100), f"report-{number}.txt"))
            for number in range(DOCUMENTS)
        ]
        self.authors = [
            Author.objects.create(name=f"Author {number}", biography=text(60), portrait=rng.choice(self.images))
            for number in range(AUTHORS)
        ]

    def article(self, number: int, earlier: list[Any]) -> ArticlePage:
        article = ArticlePage(
            title=f"Article {number}",
            # No two articles share a date, so that each list has only one right order.
            date=FIRST_PUBLISHED.date() + datetime.timedelta(days=number),
            intro=text(20),
            author=rng.choice(self.authors),
            image=rng.choice(self.images),
            body=[
                {"type": "text", "value": paragraph(rng.choice(earlier))},
                {"type": "image", "value": rng.choice(self.images).id},
                {"type": "text", "value": paragraph(rng.choice(earlier))},
                {"type": "document", "value": rng.choice(self.documents).id},
                {"type": "related", "value": [page.id for page in rng.choices(earlier, k=rng.randint(1, 4))]},
            ],
        )
        article.tags.add(*rng.sample(TAGS, 3))
        return article


def add_home() -> Any:
    Site.objects.all().delete()
    Page.objects.get(slug="home").delete()
    home = add(Page.get_first_root_node(), HomePage(title="Home"))
    Site.objects.create(hostname="localhost", root_page=home, is_default_site=True)
    return home


def add(parent: Page, page: Page) -> Any:
    # Otherwise the first edit would set it, to another time on each route.
    page.first_published_at = FIRST_PUBLISHED
    return parent.add_child(instance=page)


def add_image(number: int) -> Any:
    file = io.BytesIO()
    Picture.new("RGB", (640, 360), (number, 0, 0)).save(file, "JPEG")
    image = Image.objects.create(title=f"Image {number}", file=ImageFile(file, f"image-{number}.jpg"))
    for rendition in RENDITIONS:
        image.get_rendition(rendition)
    return image


def log_in(user: User) -> Any:
    client = Client()
    client.force_login(user)
    return client.session.session_key


def paragraph(linked: Page) -> str:
    return f'<p>{text(150)} <a linktype="page" id="{linked.id}">{text(2)}</a></p>'


def text(words: int) -> str:
    return " ".join(rng.choices(WORDS, k=words))
