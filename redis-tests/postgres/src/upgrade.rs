//! Upgrades an instance to a later major version.

use std::path::Path;
use std::process::Command;

use crate::{LOCALE, SUPERUSER, TestPostgres, unprivileged};

impl TestPostgres {
    /// Shuts the instance down, runs `pg_upgrade`, and starts the server of the folder `programs` on
    /// the same port.
    pub async fn upgrade(&mut self, programs: &Path) {
        // It was created in single-user mode, so pg_upgrade takes its functions for built-in ones.
        self.sql("postgres", "DROP EXTENSION pg_stat_statements").await;
        self.shut_down().await;
        let (data, former) = (self.data_directory(), self.directory.join("former"));
        std::fs::rename(&data, &former).expect("the data directory can be renamed");
        let mut initdb = unprivileged(&programs.join("initdb"));
        initdb.args(["--username", SUPERUSER, "--auth=trust", "--encoding=UTF8", "--no-sync", "--no-data-checksums"]);
        succeed(initdb.args(LOCALE).arg(&data));
        self.configure(&[]);
        let mut upgrade = unprivileged(&programs.join("pg_upgrade"));
        upgrade.current_dir(&self.directory).args(["--username", SUPERUSER, "--no-sync"]);
        upgrade.arg("--old-bindir").arg(self.program.parent().expect("the server is in a folder"));
        succeed(upgrade.arg("--old-datadir").arg(former).arg("--new-datadir").arg(data));
        self.program = programs.join("postgres");
        self.start_again().await;
    }
}

fn succeed(command: &mut Command) {
    let done = command.output().expect("the program can be run");
    let output = String::from_utf8_lossy(&[done.stdout, done.stderr].concat()).into_owned();
    // pg_upgrade names the file that has the cause.
    let logs = output.split('"').filter(|part| part.ends_with(".log"));
    let logs = String::from_iter(logs.filter_map(|path| std::fs::read_to_string(path).ok()));
    assert!(done.status.success(), "{output}{logs}");
}
