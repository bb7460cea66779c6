//! Finds the programs of PostgreSQL.

use std::env;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

/// The oldest major version that Forebay supports.
const OLDEST_VERSION: u32 = 13;

/// Directories with a folder for each major version, and the text before the version in a folder's
/// name: Debian, and Homebrew on arm64, on x86-64 and on Linux. Neither puts the server in the PATH.
const PACKAGES: [(&str, &str); 4] = [
    ("/usr/lib/postgresql", ""),
    ("/opt/homebrew/opt", "postgresql@"),
    ("/usr/local/opt", "postgresql@"),
    ("/home/linuxbrew/.linuxbrew/opt", "postgresql@"),
];

/// The path of a PostgreSQL program. The server is the first one in these places:
///
/// 1. the directory in `POSTGRES_BIN`,
/// 2. the PATH,
/// 3. `pg_config --bindir`,
/// 4. the packages of Debian, and then those of Homebrew, the newest version first.
///
/// Some servers come without clients such as `psql`. These are taken from a package or the PATH.
///
/// # Panics
/// When there is no server, or `POSTGRES_BIN` names a directory without one.
pub fn program(name: &str) -> PathBuf {
    static SERVER: LazyLock<PathBuf> = LazyLock::new(server_directory);
    let mut paths = std::iter::once(SERVER.clone()).chain(packages()).map(|directory| directory.join(name));
    paths.find(|path| path.exists()).unwrap_or_else(|| PathBuf::from(name))
}

fn server_directory() -> PathBuf {
    if let Some(named) = env::var_os("POSTGRES_BIN").filter(|named| !named.is_empty()).map(PathBuf::from) {
        assert!(has_server(&named), "POSTGRES_BIN is {}, which lacks initdb or postgres", named.display());
        return named;
    }
    env::split_paths(&env::var_os("PATH").unwrap_or_default())
        .chain(std::iter::once_with(pg_config_directory).flatten())
        .chain(packages())
        .find(|directory| has_server(directory))
        .expect("the PostgreSQL server is missing: install it, or set POSTGRES_BIN to the directory of initdb")
}

/// Homebrew's `libpq` has `initdb`, but no server.
fn has_server(directory: &Path) -> bool {
    ["initdb", "postgres"].iter().all(|name| directory.join(name).is_file())
}

fn pg_config_directory() -> Option<PathBuf> {
    let output = Command::new("pg_config").arg("--bindir").output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().into())
}

fn packages() -> impl Iterator<Item = PathBuf> {
    PACKAGES.into_iter().flat_map(|(parent, prefix)| newest_first(Path::new(parent), prefix))
}

fn newest_first(parent: &Path, prefix: &str) -> Vec<PathBuf> {
    let folders = std::fs::read_dir(parent).into_iter().flatten().flatten();
    let mut versions: Vec<u32> = folders
        .filter_map(|folder| folder.file_name().to_str()?.strip_prefix(prefix)?.parse().ok())
        .filter(|version| *version >= OLDEST_VERSION)
        .collect();
    versions.sort_unstable();
    versions.iter().rev().map(|version| parent.join(format!("{prefix}{version}/bin"))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_package_comes_first_and_unsupported_ones_are_left_out() {
        let parent = crate::own_directory();
        for name in ["postgresql@9.6", "postgresql@12", "postgresql@14", "postgresql@17", "node@22"] {
            std::fs::create_dir(parent.join(name)).unwrap();
        }
        let found = newest_first(&parent, "postgresql@");
        std::fs::remove_dir_all(&parent).unwrap();
        assert_eq!(found, ["postgresql@17/bin", "postgresql@14/bin"].map(|name| parent.join(name)));
    }
}
