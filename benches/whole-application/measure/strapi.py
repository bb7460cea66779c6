"""The requests for the Strapi project in newsroom/."""

import json
import re
import shutil
import subprocess
from dataclasses import replace
from typing import Any

from .application import KEPT, SOURCES, Application, Article, Kind, Request
from .report import progress

PROJECT = KEPT / "newsroom"
TEASERS = "/api/articles?sort=date:desc&pagination[pageSize]=10&fields=title,slug,date,intro&populate=author"
WHOLE_ARTICLE = "populate[author]=true&populate[section]=true&populate[tags]=true&populate[comments][sort]=id:desc"


class Strapi(Application):
    folder = "newsroom"
    caches = ("none", "forebay")
    unstable = re.compile(rb'"(documentId|createdAt|updatedAt|publishedAt)":"[^"]+"')
    update = "UPDATE articles SET intro = md5(intro) WHERE document_id = '{id}'"
    migration = "ALTER TABLE articles ALTER intro TYPE text USING intro || '!'"
    serves_in_main_thread = True

    def install(self) -> None:
        shutil.copytree(SOURCES / self.folder, PROJECT, dirs_exist_ok=True)
        (PROJECT / "public/uploads").mkdir(parents=True, exist_ok=True)
        for name, content_type in json.loads((PROJECT / "content-types.json").read_text()).items():
            add_api(name, content_type)
        install_packages()

    def environment(self, database_url: str, cachalot_url: str = "") -> dict[str, str]:
        own = {"NODE_ENV": "production", "STRAPI_TELEMETRY_DISABLED": "true"}
        return super().environment(database_url, cachalot_url) | own

    def generate(self, articles: int, environment: dict[str, str]) -> None:
        command = ["node", str(PROJECT / "content.js"), str(articles), str(self.content / "catalog.json")]
        subprocess.run(command, env=environment, stdout=subprocess.DEVNULL, check=True)

    def command(self, port: int) -> list[str]:
        return ["node", str(PROJECT / "server.js"), str(port)]

    def logged_in(self, request: Request) -> Request:
        return replace(request, headers=request.headers | {"Authorization": f"Bearer {self.popular('users')}"})

    def reads(self) -> list[Kind]:
        def name(of: str) -> Any:
            return self.popular(of)["name"]

        def document(of: str) -> str:
            return f"/api/{of}/{self.popular(of)['documentId']}"

        def of_month(month: str) -> Request:
            return Request(f"{TEASERS}&filters[date][$gte]={month}-01&filters[date][$lte]={month}-28")

        return [
            (35, lambda: self.show(self.article())),
            (8, lambda: Request(f"/api/articles?filters[slug]={self.article()['slug']}&{WHOLE_ARTICLE}")),
            (3, lambda: Request(f"/api/articles/{self.article()['id']}?fields=title,intro")),
            (8, lambda: Request(TEASERS)),
            (3, lambda: Request(f"{TEASERS}&pagination[page]={self.zipf(range(2, 20))}")),
            (6, lambda: Request(f"{TEASERS}&filters[section][name]={name('sections')}")),
            (4, lambda: Request(f"{TEASERS}&filters[tags][name]={name('tags')}")),
            (3, lambda: Request(f"{TEASERS}&filters[author][name]={name('authors')}")),
            (2, lambda: of_month(self.popular("months"))),
            (3, lambda: Request(f"{TEASERS}&filters[intro][$containsi]={self.popular('words')}")),
            (1, lambda: Request("/api/articles?sort=date:desc&fields=slug&pagination[pageSize]=100")),
            (4, lambda: Request(f"/api/comments?sort=id:desc&filters[article][slug]={self.article()['slug']}")),
            (1, lambda: Request("/api/comments?sort=id:desc&pagination[pageSize]=5&populate[article][fields]=title")),
            (1, lambda: Request("/api/authors?sort=name")),
            (2, lambda: Request(document("authors"))),
            (
                1,
                lambda: Request(
                    f"{document('authors')}?populate[articles][fields]=title&populate[articles][sort]=date"
                ),
            ),
            (5, lambda: Request("/api/sections?sort=name")),
            (1, lambda: Request(document("sections"))),
            (2, lambda: Request("/api/tags?sort=name&pagination[pageSize]=100")),
            (3, lambda: Request(f"/api/pages?filters[name]={name('pages')}")),
            (2, lambda: Request(f"/api/articles/{self.popular('words')}", status=404)),
        ]

    def writes(self) -> list[Kind]:
        return [
            (3, lambda: write("POST", "/api/comments", text=self.new_text(), article=self.article()["id"])),
            (1, lambda: write("POST", "/api/messages", text=self.new_text())),
            (1, lambda: self.edit(self.article())),
        ]

    def show(self, article: Article) -> Request:
        return Request(f"/api/articles/{article['id']}?{WHOLE_ARTICLE}")

    def edit(self, article: Article) -> Request:
        return write("PUT", f"/api/articles/{article['id']}", title=self.new_text(), intro=self.new_text())


def write(method: str, path: str, **data: str) -> Request:
    status = 201 if method == "POST" else 200
    return Request(path, method, json.dumps({"data": data}), {"Content-Type": "application/json"}, status)


def install_packages() -> None:
    stamp, wanted = PROJECT / "stamp", (PROJECT / "package.json").read_bytes()
    if not stamp.exists() or stamp.read_bytes() != wanted:
        progress(f"installing Strapi under {PROJECT}")
        # Strapi's peer dependencies serve only the admin panel.
        options = ["--no-save", "--legacy-peer-deps", "--no-audit", "--no-fund", "--loglevel=error"]
        subprocess.run(["npm", "install", *options], cwd=PROJECT, stdout=subprocess.DEVNULL, check=True)
        stamp.write_bytes(wanted)


def add_api(name: str, content_type: dict[str, Any]) -> None:
    """Writes the four files that Strapi's Content-Type Builder writes."""
    schema = {
        "kind": "collectionType",
        "collectionName": content_type["plural"],
        "info": {"singularName": name, "pluralName": content_type["plural"], "displayName": name},
        "options": {"draftAndPublish": content_type.get("draftAndPublish", False)},
        "attributes": content_type["attributes"],
    }
    files = {f"content-types/{name}/schema.json": json.dumps(schema)}
    for folder, factory in (("controllers", "Controller"), ("routes", "Router"), ("services", "Service")):
        call = f'require("@strapi/strapi").factories.createCore{factory}("api::{name}.{name}")'
        files[f"{folder}/{name}.js"] = f"module.exports = {call};\n"
    for path, text in files.items():
        file = PROJECT / "src/api" / name / path
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)
