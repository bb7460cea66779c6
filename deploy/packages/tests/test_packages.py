"""Builds a release, and uses its packages as an administrator would. Each test gets a new Debian."""

import os
import re
from pathlib import Path

import debian
import pytest
from commands import ROOT, VERSION, Failed, run, wait_for

RELEASE = ROOT / "deploy/packages/release"
CONFIGURATION = "/etc/forebay/forebay.toml"
INSTALL = "apt-get install --yes --no-install-recommends /packages/*.deb"
PROCESS = "systemctl show --value --property MainPID forebay"
# The highest exposure that `systemd-analyze security` may report, out of 100.
MAX_EXPOSURE = 15


@pytest.fixture(scope="module")
def packages(tmp_path_factory):
    output = tmp_path_factory.mktemp("release") / "packages"
    run(RELEASE, "--binary", os.environ["FOREBAY_BIN"], "--fast", "--output", output)
    return output


@pytest.fixture
def bare(packages):
    with debian.boot(debian.image(), packages) as shell:
        yield shell


@pytest.fixture
def shell(packages):
    """A Debian with Postgres and the package. The user `app` may create databases."""
    with debian.boot(debian.image("postgresql", "redis-tools", "man-db"), packages) as shell:
        shell(f"{INSTALL}; useradd --create-home app")
        shell("createuser --createdb app; createuser forebay; psql -c 'GRANT app TO forebay'", user="postgres")
        yield shell


def start(shell):
    shell("systemctl enable --now forebay")
    wait_for("OK", lambda: shell("redis-cli SET started 1"))


def readme_command(beginning):
    """The README's first command that begins with this text."""
    return re.search(rf"^(?:\$ )?({re.escape(beginning)}.*)", (ROOT / "README.md").read_text(), re.MULTILINE)[1]


def create_shop(shell):
    shell(readme_command("createdb"), user="app")
    shell(readme_command('psql shop -c "CREATE'), user="app")


def read_update_and_read(shell):
    get = readme_command("redis-cli GET")
    wait_for('{"id":42,"name":"Ann"}', lambda: shell(get))
    # A running feed, because an entry that expires would pass the last step too.
    wait_for(True, lambda: "unfollowed_groups:0" in shell("redis-cli INFO forebay"))
    assert shell(get) == '{"id":42,"name":"Ann"}'
    assert shell(readme_command('psql shop -c "UPDATE'), user="app") == "UPDATE 1"
    shell("redis-cli -e FOREBAY.SYNC")
    assert shell(get) == '{"id":42,"name":"Eva"}'


def test_checksums_cover_the_three_packages(packages):
    checked = run("sha256sum", "--check", "SHA256SUMS", cwd=packages)
    assert sorted(re.findall(r"\.(tar\.gz|deb|tgz): OK", checked)) == ["deb", "tar.gz", "tgz"]


def test_tarball_and_debian_package_have_the_licenses_of_the_libraries(packages: Path, tmp_path: Path) -> None:
    run(ROOT / "deploy/packages/licenses", tmp_path)
    run("tar", "-xf", *packages.glob("*.tar.gz"), "-C", tmp_path, "--strip-components", "1")
    run("dpkg-deb", "--extract", *packages.glob("*.deb"), tmp_path)
    for doc in ("share/doc/forebay", "usr/share/doc/forebay"):
        for name in ("THIRD-PARTY.txt", "THIRD-PARTY-RUST.html"):
            run("cmp", tmp_path / name, tmp_path / doc / name)


def test_binary_of_another_version_is_refused(tmp_path):
    with pytest.raises(Failed, match=f"is not forebay {VERSION}"):
        run(RELEASE, "--binary", "/bin/true", "--output", tmp_path)
    assert not list(tmp_path.iterdir())


def test_packaged_chart_renders(packages):
    values = "--set=image.repository=forebay,zones.enabled=true"
    manifests = run("helm", "template", packages / f"forebay-{VERSION}.tgz", values)
    assert f"forebay:{VERSION}" in manifests and "/api/v1/nodes/" in manifests


def test_lintian_has_no_warning(packages):
    run("lintian", "--fail-on", "error,warning", *packages.glob("*.deb"))


def test_tarball_runs_on_a_bare_debian(bare):
    bare("tar -xf /packages/*.tar.gz -C /usr/local --strip-components 1 --no-overwrite-dir")
    assert bare("forebay --version") == f"forebay {VERSION}"
    bare("test -s /usr/local/share/man/man1/forebay.1.gz")


def test_service_runs_confined_on_a_bare_debian(bare):
    assert "systemctl enable --now forebay" in bare(INSTALL)
    assert bare(f"{PROCESS}; systemctl is-enabled forebay || true").split() == ["0", "disabled"]
    assert bare("systemd-analyze verify --man=no forebay.service 2>&1") == ""
    print(bare(f"systemd-analyze security --offline=yes --threshold={MAX_EXPOSURE} forebay.service | tail -n 1"))
    bare("systemctl start forebay")
    wait_for("+PONG", lambda: bare("exec 3<>/dev/tcp/127.0.0.1/6379; echo PING >&3; head -n 1 <&3"))
    process = bare(PROCESS)
    assert bare(f"stat --format %U /proc/{process}") == "forebay"
    assert bare(f"findmnt --task {process} --noheadings --output OPTIONS /").startswith("ro,")
    with pytest.raises(Failed, match="Permission denied"):
        bare(f"cat {CONFIGURATION}", user="nobody")


def test_commands_of_the_readme_work(shell):
    create_shop(shell)
    shell(f"systemd-run --uid app --working-directory /home/app {readme_command('forebay --origin')}")
    read_update_and_read(shell)


def test_service_serves_the_readme_and_stops_cleanly(shell):
    create_shop(shell)
    shell(rf"sed -i -E 's/^#(origin|tables) /\1 /' {CONFIGURATION}")
    shell(f"forebay check --config {CONFIGURATION}", user="forebay")
    start(shell)
    read_update_and_read(shell)
    assert shell("redis-cli EVAL 'return 6 * 7' 0") == "42"
    assert shell("systemctl stop forebay; systemctl show --value --property Result forebay") == "success"


def test_examples_in_the_configuration_are_valid(shell):
    create_shop(shell)
    groups = shell("forebay groups suggest --origin postgres:///shop", user="forebay")
    shell(f"cat >/etc/forebay/groups.toml <<'END'\n{groups}\nEND")
    shell("openssl rand -hex 32 | tee /etc/forebay/password /etc/forebay/cluster-secret")
    shell(rf"sed -i -E 's/^#([a-z])/\1/' {CONFIGURATION}")
    shell(f"forebay check --config {CONFIGURATION}", user="forebay")


def test_man_pages_and_completions_are_installed(shell):
    assert "--origin" in shell("man forebay")
    assert "--node" in shell("man forebay-cluster-status")
    assert "_forebay" in shell(". /usr/share/bash-completion/completions/forebay; complete -p forebay")
    shell("test -s /usr/share/zsh/vendor-completions/_forebay -a -s /usr/share/fish/vendor_completions.d/forebay.fish")


def test_service_restarts_after_a_crash_but_not_with_a_wrong_configuration(shell):
    start(shell)
    shell("systemctl kill --signal KILL --kill-who main forebay")
    wait_for("0", lambda: shell("redis-cli EXISTS started"))
    shell(f"echo 'prot = 1' >>{CONFIGURATION}; systemctl restart forebay || true")
    wait_for("failed", lambda: shell("systemctl is-failed forebay"))
    assert shell("systemctl show --value --property ExecMainStatus forebay") == "2"


def test_upgrade_keeps_the_configuration_and_the_running_node(shell, packages):
    run(RELEASE, "--binary", os.environ["FOREBAY_BIN"], "--fast", "--revision", "2", "--output", packages / "next")
    shell(f"echo 'maxclients = 77' >>{CONFIGURATION}")
    start(shell)
    identity = shell("redis-cli CLUSTER MYID")
    assert "systemctl restart forebay" in shell(INSTALL.replace("/packages", "/packages/next"))
    assert shell("dpkg-query --show forebay").split() == ["forebay", f"{VERSION}-2"]
    assert shell("redis-cli GET started") == "1"
    assert shell("systemctl is-enabled forebay; stat --format %G:%a /etc/forebay") == "enabled\nforebay:750"
    shell("systemctl restart forebay")
    wait_for(identity, lambda: shell("redis-cli CLUSTER MYID"))
    assert shell("redis-cli CONFIG GET maxclients") == "maxclients\n77"


def test_remove_keeps_configuration_and_data_and_purge_deletes_them(shell):
    start(shell)
    process, identity = shell(PROCESS), shell("redis-cli CLUSTER MYID")
    shell("apt-get remove --yes forebay")
    shell(f"test ! -e /proc/{process}; test ! -e /usr/bin/forebay; test -s {CONFIGURATION}")
    shell(INSTALL)
    start(shell)
    assert shell("redis-cli CLUSTER MYID") == identity
    shell("apt-get purge --yes forebay")
    assert shell("find /etc /usr /var/lib -name '*forebay*'") == ""


def test_purge_keeps_pending_writes(shell):
    create_shop(shell)
    configure = f"""cat >>{CONFIGURATION} <<'END'
        origin = "postgres:///shop"
        [[group]]
        name = "name"
        key = "name:{{id}}"
        as = "string"
        load = "SELECT name FROM users WHERE id = $1"
        save = "UPDATE users SET name = $2 WHERE id = $1"
        invalidated_by = []
        write = "behind"\nEND"""
    shell(configure)
    start(shell)
    wait_for("Ann", lambda: shell("redis-cli GET name:42"))
    shell("systemctl stop 'postgresql@*'")
    assert shell("redis-cli SET name:42 Eva") == "OK"
    assert "Keeping /var/lib/forebay" in shell("apt-get purge --yes forebay")
    shell(f"systemctl restart postgresql; {INSTALL}; {configure}")
    start(shell)
    wait_for("Eva", lambda: shell("psql shop -Atc 'SELECT name FROM users'", user="app"))
