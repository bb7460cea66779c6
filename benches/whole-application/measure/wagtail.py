"""The requests for the Wagtail site in magazine/."""

import re
import subprocess
import sys
from dataclasses import replace
from urllib.parse import urlencode

from .application import SOURCES, Application, Article, Kind, Request

# Django accepts any token that equals the cookie.
CSRF_TOKEN = "a" * 32


class Wagtail(Application):
    folder = "magazine"
    caches = ("none", "forebay", "cachalot")
    unstable = re.compile(rb'name="csrfmiddlewaretoken" value="\w+"|<lastBuildDate>[^<]+')
    update = "UPDATE magazine_articlepage SET intro = md5(intro) WHERE page_ptr_id = {id}"
    migration = "ALTER TABLE magazine_articlepage ALTER intro TYPE text USING intro || '!'"

    def install(self) -> None:
        """Wagtail runs in the benchmark's own environment."""

    def environment(self, database_url: str, cachalot_url: str = "") -> dict[str, str]:
        own = {
            "DJANGO_SETTINGS_MODULE": "magazine.settings",
            "MEDIA_ROOT": str(self.content / "media"),
            "PYTHONPATH": f"{SOURCES}:{self.content}",
        }
        return super().environment(database_url, cachalot_url) | own

    def generate(self, articles: int, environment: dict[str, str]) -> None:
        fill = f"from magazine.content import generate; generate({articles}, {str(self.content / 'catalog.json')!r})"
        (self.content / "magazine_migrations").mkdir()
        (self.content / "magazine_migrations/__init__.py").touch()
        for command in (["makemigrations", "magazine"], ["migrate"], ["shell", "--command", fill]):
            subprocess.run([sys.executable, "-m", "django", *command, "--verbosity=0"], env=environment, check=True)

    def command(self, port: int) -> list[str]:
        application = "django.core.wsgi:get_wsgi_application()"
        return [sys.executable, "-m", "gunicorn", f"--bind=127.0.0.1:{port}", "--no-control-socket", application]

    def logged_in(self, request: Request) -> Request:
        return replace(request, headers=cookies(self.popular("users")) | request.headers)

    def reads(self) -> list[Kind]:
        pages = "/api/pages/?type=magazine.ArticlePage&order=-date"
        return [
            (40, lambda: self.show(self.article())),
            (8, lambda: Request("/")),
            (6, lambda: Request(self.popular("sections")["url"])),
            (3, lambda: Request(f"{self.popular('sections')['url']}?page={self.zipf(range(2, 20))}")),
            (4, lambda: Request(f"/tags/{self.popular('tags')}/")),
            (3, lambda: Request(f"/authors/{self.popular('authors')}/")),
            (2, lambda: Request(f"/archive/{self.popular('months')}/")),
            (3, lambda: Request(f"/search/?query={self.popular('words')}")),
            (3, lambda: Request(self.popular("pages"))),
            (1, lambda: Request("/contact/")),
            (2, lambda: Request("/feed/")),
            (2, lambda: Request(self.popular("documents"))),
            (2, lambda: Request(self.popular("redirects"), status=301)),
            (2, lambda: Request(f"/{self.popular('words')}/", status=404)),
            (5, lambda: Request(f"/api/pages/{self.article()['id']}/")),
            (2, lambda: Request(f"{pages}&fields=intro,date&offset={20 * self.zipf(range(10))}")),
            (2, lambda: Request(f"{pages}&child_of={self.popular('sections')['id']}&limit=5")),
            (1, lambda: Request(f"{pages}&tags={self.popular('tags')}")),
            (1, lambda: Request(f"/api/pages/find/?html_path={self.article()['url']}", status=302)),
            (1, lambda: Request("/api/images/")),
            (2, lambda: Request(f"/api/images/{self.popular('images')}/")),
            (1, lambda: Request("/api/documents/")),
            (4, lambda: Request(self.article()["url"], headers=cookies(self.catalog["editor"]))),
        ]

    def writes(self) -> list[Kind]:
        return [
            (3, lambda: self.post(f"/comments/{self.article()['slug']}/", {"text": self.new_text()})),
            (1, lambda: self.post("/contact/", {"message": self.new_text()}, status=200)),
            (1, lambda: self.edit(self.article())),
        ]

    def show(self, article: Article) -> Request:
        return Request(article["url"])

    def edit(self, article: Article) -> Request:
        form = {"title": self.new_text(), "intro": self.new_text(), "slug": article["slug"], "action-publish": "yes"}
        return self.post(f"/admin/pages/{article['id']}/edit/", form, as_editor=True)

    def post(self, path: str, form: dict[str, str], *, status: int = 302, as_editor: bool = False) -> Request:
        session = self.catalog["editor"] if as_editor else self.popular("users")
        headers = cookies(session) | {"Content-Type": "application/x-www-form-urlencoded"}
        return Request(path, "POST", urlencode(form | {"csrfmiddlewaretoken": CSRF_TOKEN}), headers, status)


def cookies(session: str) -> dict[str, str]:
    return {"Cookie": f"csrftoken={CSRF_TOKEN}; sessionid={session}"}
