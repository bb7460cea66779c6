"""Finds, installs and builds the programs and libraries that the examples need."""

import fcntl
import hashlib
import os
import shutil
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

from launcher import Failure

Command = list[str | Path]

EXAMPLES = Path(__file__).resolve().parent.parent
TARGET = Path(os.environ.get("CARGO_TARGET_DIR") or EXAMPLES.parent / "target").resolve()
INSTALLED = TARGET / "examples"
NODE_MODULES = EXAMPLES / "node_modules"


def command_of(source: Path) -> Command:
    """The command that runs a program. Installs the program's libraries first."""
    return LANGUAGES[source.suffix](source)


def forebay() -> Path:
    if named := os.environ.get("FOREBAY_BIN"):
        return find(named, "set FOREBAY_BIN to the forebay binary, or unset it")
    if found := shutil.which("forebay"):
        return Path(found).absolute()
    cargo = find("cargo", "install Rust from https://rustup.rs, or set FOREBAY_BIN to a forebay binary")
    say("Building forebay, because it is not on the PATH. The first build takes several minutes.")
    build: Command = [cargo, "build", "--locked", "--package", "forebay", "--target-dir", TARGET]
    subprocess.run(build, cwd=EXAMPLES.parent, check=True)
    return TARGET / "debug/forebay"


def python() -> Path:
    folder, wanted = INSTALLED / "python", EXAMPLES / "requirements.txt"
    interpreter = folder / "bin/python"
    pip: Command = [interpreter, "-m", "pip", "install", "--no-compile", "--requirement", wanted]
    install(wanted, folder / ".installed", lambda: quietly([sys.executable, "-m", "venv", folder], pip))
    return interpreter


def node() -> Path:
    hint = "install Node.js 26 or later, with npm"
    npm: Command = [find("npm", hint), "install", "--include=dev", "--no-audit", "--no-fund", "--no-package-lock"]
    install(EXAMPLES / "package.json", NODE_MODULES / ".installed", lambda: quietly(npm))
    return find("node", hint)


def go(package: str = "...") -> Path:
    """Builds one Go example or all of them, and returns the folder with the binaries."""
    # `make test-ecosystem` puts a compiler there if the machine has none.
    folders = os.pathsep.join([*os.get_exec_path(), str(TARGET / "clients/go/bin")])
    compiler = find("go", "install Go from https://go.dev/dl/", folders)
    built = INSTALLED / "go"
    if not built.exists():
        say(f"Building into {built}")
    quietly([compiler, "build", "-buildvcs=false", "-o", f"{built}/", f"./{package}"])
    return built


def shell() -> Path:
    find("redis-cli", "install it (apt install redis-tools)")
    find("psql", "add PostgreSQL's bin folder to the PATH")
    return find("bash", "install it")


INSTALLERS: dict[str, Callable[[], Path]] = {"python": python, "node": node, "go": go}
LANGUAGES: dict[str, Callable[[Path], Command]] = {
    ".py": lambda source: [python(), source],
    ".mjs": lambda source: [node(), source],
    ".go": lambda source: [go(source.parent.name) / source.parent.name],
    ".sh": lambda source: [shell(), source],
}


def install(manifest: Path, stamp: Path, action: Callable[[], None]) -> None:
    """Runs the action, unless the stamp has the manifest's digest."""
    with manifest.open() as file:
        # Several examples may start at the same time.
        fcntl.flock(file, fcntl.LOCK_EX)
        digest = hashlib.sha256(manifest.read_bytes()).hexdigest()
        if stamp.exists() and stamp.read_text() == digest:
            return
        say(f"Installing {manifest.relative_to(EXAMPLES.parent)} into {stamp.parent}")
        action()
        stamp.write_text(digest)


def find(program: str, hint: str, folders: str | None = None) -> Path:
    if found := shutil.which(program, path=folders):
        return Path(found).absolute()
    raise Failure(f"{program} is missing: {hint}")


def quietly(*commands: Command) -> None:
    for command in commands:
        subprocess.check_output(command, cwd=EXAMPLES, stderr=subprocess.STDOUT, text=True)


def say(text: str) -> None:
    """Prints to stderr, so that stdout has only the example's own output."""
    print(text, file=sys.stderr)
