"""The requests for Debian's Redmine, with the content in tracker/."""

import json
import re
import shutil
import subprocess
from dataclasses import replace
from http.cookiejar import CookieJar
from pathlib import Path
from urllib.parse import urlencode
from urllib.request import HTTPCookieProcessor, ProxyHandler, build_opener

from launcher import HOST, postgres_program

from .application import KEPT, SOURCES, Application, Article, Kind, Request
from .route import WebProcess

PACKAGE = Path("/usr/share/redmine")
# A copy, because the package keeps its settings, logs and caches in the system's folders.
PROJECT = KEPT / "redmine"
# The numbers in content.sql.
USERS, PROJECTS, NEWS, WIKI_PAGES, WORDS = 20, 8, 40, 5, 300
CSRF_TOKEN = re.compile(r'name="csrf-token" content="([^"]+)"')


class Redmine(Application):
    folder = "tracker"
    caches = ("none", "forebay")
    # Tokens, the names of forms, and the times of edits.
    unstable = re.compile(
        rb'name="(csrf-token" content|authenticity_token" value)="[^"]+"| name="[\w-]+-[0-9a-f]{8}"|key=[0-9a-f]{40}'
        rb"|<a title=\"\d\d/[^<]+|(?:\d\d/\d\d/\d{4} )?\d\d:\d\d [AP]M"
    )
    update = "UPDATE issues SET subject = md5(subject) WHERE id = {id}"
    migration = "ALTER TABLE issues ALTER subject TYPE text USING subject || '!'"

    def install(self) -> None:
        subprocess.run([SOURCES / "../../redis-tests/scripts/setup", "redmine"], check=True)
        shutil.rmtree(PROJECT, ignore_errors=True)
        shutil.copytree(PACKAGE, PROJECT, ignore=shutil.ignore_patterns("instances", "database.yml", "Gemfile.lock"))
        instance = PROJECT / "instances/default"
        for folder in ("config", "files", "log", "public", "tmp"):
            (instance / folder).mkdir(parents=True)
        (instance / "config/database.yml").write_text("production:\n  adapter: postgresql\n")
        (instance / "config/secret_key.txt").write_text("only for the benchmark")
        (PROJECT / "Gemfile.local").write_text('gem "pg"\ngem "puma"\n')

    def environment(self, database_url: str, cachalot_url: str = "") -> dict[str, str]:
        own = {"RAILS_ENV": "production", "BUNDLE_GEMFILE": str(PROJECT / "Gemfile"), "REDMINE_LANG": "en"}
        return super().environment(database_url, cachalot_url) | own

    def generate(self, articles: int, environment: dict[str, str]) -> None:
        tasks = [["bundle", "exec", "rake", task] for task in ("db:migrate", "redmine:load_default_data")]
        psql = [postgres_program("psql"), "--no-psqlrc", "--set=ON_ERROR_STOP=1", f"--set=issues={articles}"]
        for command in (*tasks, [*psql, f"--file={SOURCES / self.folder}/content.sql", environment["DATABASE_URL"]]):
            subprocess.run(command, cwd=PROJECT, env=environment, stdout=subprocess.DEVNULL, check=True)
        with WebProcess(self, environment) as web:
            users = [log_in(f"http://{HOST}:{web.port}", f"user{number}") for number in range(1, USERS + 1)]
        names = {"articles": [{"id": number} for number in range(1, articles + 1)], "users": users}
        (self.content / "catalog.json").write_text(json.dumps(names))

    def command(self, port: int) -> list[str]:
        return ["bundle", "exec", "puma", f"--dir={PROJECT}", f"--bind=tcp://{HOST}:{port}", "--threads=1:1"]

    def logged_in(self, request: Request) -> Request:
        return replace(request, headers=request.headers | self.popular("users"))

    def reads(self) -> list[Kind]:
        def number(count: int) -> int:
            return int(self.zipf(range(1, count + 1)))

        def project() -> str:
            return f"/projects/project{number(PROJECTS)}"

        return [
            (45, lambda: self.show(self.article())),
            (6, lambda: Request("/")),
            (4, lambda: Request("/projects")),
            (6, lambda: Request(project())),
            (10, lambda: Request(f"{project()}/issues")),
            (3, lambda: Request(f"{project()}/issues?page={1 + number(4)}")),
            (2, lambda: Request(f"{project()}/issues?set_filter=1&assigned_to_id=me")),
            (2, lambda: Request(f"{project()}/issues/new")),
            (4, lambda: Request("/my/page")),
            (2, lambda: Request(f"/versions/{number(PROJECTS)}")),
            (2, lambda: Request(f"{project()}/news")),
            (2, lambda: Request(f"/news/{number(NEWS)}")),
            (6, lambda: Request(f"{project()}/wiki/Page{number(WIKI_PAGES)}")),
            (2, lambda: Request(f"{project()}/search?q=word{number(WORDS)}&titles_only=1&issues=1")),
            (2, lambda: Request(f"/users/{100 + number(USERS)}")),
            (2, lambda: Request(f"/issues/{100_000 + number(WORDS)}", status=404)),
        ]

    def writes(self) -> list[Kind]:
        def log_time(issue: Article) -> Request:
            form = {"hours": "1", "spent_on": "2020-01-01", "activity_id": "9", "issue_id": issue["id"]}
            return post("/time_entries", {f"time_entry[{name}]": value for name, value in form.items()})

        return [
            (3, lambda: change(self.article(), {"issue[notes]": self.new_text()})),
            (1, lambda: log_time(self.article())),
            (1, lambda: self.edit(self.article())),
        ]

    def show(self, article: Article) -> Request:
        return Request(f"/issues/{article['id']}")

    def edit(self, article: Article) -> Request:
        return change(article, {"issue[subject]": self.new_text()})


def change(issue: Article, form: dict[str, str]) -> Request:
    return post(f"/issues/{issue['id']}", form | {"_method": "patch"})


def post(path: str, form: dict[str, str]) -> Request:
    return Request(path, "POST", urlencode(form), {"Content-Type": "application/x-www-form-urlencoded"}, 302)


def log_in(site: str, user: str) -> dict[str, str]:
    """Returns the headers of the user's requests."""
    cookies = CookieJar()
    browser = build_opener(ProxyHandler({}), HTTPCookieProcessor(cookies))

    def token_in(path: str, form: dict[str, str] | None = None) -> str:
        with browser.open(site + path, urlencode(form).encode() if form else None) as page:
            return str(CSRF_TOKEN.findall(page.read().decode())[0])

    token = token_in("/login", {"username": user, "password": "admin", "authenticity_token": token_in("/login")})
    return {"Cookie": "; ".join(f"{cookie.name}={cookie.value}" for cookie in cookies), "X-CSRF-Token": token}
