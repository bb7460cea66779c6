//! The program `forebay`: reads the configuration, runs the subcommand, and reports the result by
//! its exit code.
//!
//! This module is part of the library, because the compiler generates the code of an async function
//! in the crate that awaits it. If the module were in `main.rs`, most of the server would be
//! compiled a second time.

use std::error::Error;
use std::fmt::Display;
use std::io;
use std::io::Write;
use std::process::ExitCode;
use std::time::Duration;

use forebay_advisor::ServedTables;
use forebay_cluster::membership::admin::AdminError;
use forebay_cluster::membership::groups::GroupsError;
use forebay_cluster::membership::{MembershipError, discard_log};
use forebay_origin::Diagnostic;
use futures_util::FutureExt;
use tokio::runtime::{Builder, Handle, Runtime};
use tracing::{error, info, warn};

use super::cli::administer::AdministerError;
use super::cli::{administer, backup, check, demo, feed, generate, migrate};
use super::cluster::survivor::Survivor;
use super::config::{Config, ConfigError, Invocation, Task, UnknownVariables, unknown_variables};
use super::start::app::{App, Ports};
use super::start::error::StartError;
use super::start::signals::Signals;
use super::start::{data_lock, logging, process_list, required_feeds, summary, tables};
use crate::app::start::sidecar;
use crate::base::memory;
use crate::node::Node;

/// For about this long after it is ready, a member announces itself with code that rarely runs again.
const SETTLING_TIME: Duration = Duration::from_secs(1);

/// Threads for loads and housekeeping. Requests have threads of their own.
const BACKGROUND_THREADS: usize = 2;

/// The time that the runtime's remaining tasks have to end before the program exits.
const RUNTIME_END: Duration = Duration::from_secs(2);

/// The pause after a failed start of a recovered node.
const RESTART_PAUSE: Duration = Duration::from_secs(2);

/// The exit code for an invalid command line or configuration. The command-line parser (clap) exits
/// with the same code.
const MISUSE: u8 = 2;

/// Runs the program.
pub fn main() -> ExitCode {
    let invocation = match Invocation::read(std::env::args_os(), &|name| std::env::var_os(name)) {
        Ok(invocation) => invocation,
        Err(ConfigError::CommandLine(error)) => error.exit(),
        Err(ConfigError::Diagnostics(diagnostics)) => return print_diagnostics(&diagnostics, MISUSE),
    };
    let misspelt = variables().misspelt;
    if !misspelt.is_empty() && matches!(invocation.task, Task::Node | Task::Frontend | Task::Sidecar | Task::Check(_)) {
        return print_diagnostics(&misspelt, MISUSE);
    }
    // SAFETY: The process has no other thread yet.
    unsafe { process_list::hide_secrets() };
    match prepare(&invocation.config).and_then(|runtime| run(&invocation, &runtime).map(|code| (runtime, code))) {
        Ok((runtime, code)) => {
            runtime.shutdown_timeout(RUNTIME_END);
            code
        }
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

fn run(invocation: &Invocation, runtime: &Runtime) -> Result<ExitCode, Box<dyn Error>> {
    let config = &invocation.config;
    match &invocation.task {
        Task::Node | Task::Frontend => Ok(runtime.block_on(serve(config, runtime.handle()))?),
        Task::Sidecar => Ok(runtime.block_on(sidecar::run(config, runtime.handle()))?),
        Task::Check(output) => {
            let findings = runtime.block_on(check::check(config));
            for warning in variables().others.iter().chain(&findings.risks).chain(&findings.advice) {
                eprintln!("{}", warning.as_warning());
            }
            print(&findings.report(*output))?;
            Ok(if findings.diagnostics.is_empty() {
                ExitCode::SUCCESS
            } else {
                print_diagnostics(&findings.diagnostics, 1)
            })
        }
        Task::Cluster(action) => Ok(exit_code(runtime.block_on(administer::administer(action, config)))),
        Task::Groups(action) => Ok(exit_code(runtime.block_on(administer::administer_groups(action, config)))),
        Task::Feed(action) => {
            let report = runtime.block_on(feed::run(*action, config))?;
            print(&report)?;
            report.failure().map_or(Ok(ExitCode::SUCCESS), |failure| Err(failure.into()))
        }
        Task::Migrate(migration) => exit_code_of_copy(migrate::run((**migration).clone(), config, runtime)),
        Task::Backup(options) => exit_code_of_copy(backup::run(options, config, runtime)),
        Task::Completions(shell) => {
            print(&generate::completions(*shell))?;
            Ok(ExitCode::SUCCESS)
        }
        Task::Manual(directory) => {
            let failure = |error| format!("error: man pages cannot be written to {}: {error}", directory.display());
            generate::manual(directory).map_err(failure)?;
            Ok(ExitCode::SUCCESS)
        }
        Task::Demo(options) => {
            runtime.block_on(demo::run(config, options, runtime.handle()))?;
            Ok(ExitCode::SUCCESS)
        }
    }
}

fn variables() -> UnknownVariables {
    unknown_variables(std::env::vars_os().filter_map(|(name, _)| name.into_string().ok()))
}

/// Prints a command's result. A closed pipe is not an error, as in `forebay check | head`.
fn print(result: &impl Display) -> io::Result<()> {
    match write!(io::stdout().lock(), "{result}") {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        written => written,
    }
}

/// The exit code of a command that copies keys. Its result is true if the copy is complete.
fn exit_code_of_copy(result: Result<bool, impl Display>) -> Result<ExitCode, Box<dyn Error>> {
    let is_complete = result.map_err(|error| format!("error: {error}"))?;
    Ok(if is_complete { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// The exit code of `forebay cluster` and `forebay groups`. Prints the error, if there is one.
fn exit_code(result: Result<(), AdministerError>) -> ExitCode {
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(AdministerError::Output(error)) if error.kind() == io::ErrorKind::BrokenPipe => ExitCode::SUCCESS,
        Err(AdministerError::Diagnostics(diagnostics)) => print_diagnostics(&diagnostics, 1),
        // The node sends each of these errors as formatted text, with its place and hint.
        Err(AdministerError::Admin(AdminError::Groups(GroupsError::Diagnostics(diagnostics)))) => {
            diagnostics.iter().for_each(|diagnostic| eprintln!("{diagnostic}"));
            eprintln!("nothing was changed");
            ExitCode::FAILURE
        }
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Sets up everything that exists once per process.
fn prepare(config: &Config) -> Result<Runtime, Box<dyn Error>> {
    // Without this call, the first library that uses TLS would choose the cryptography provider for
    // the whole process. An error means that a provider is installed already.
    let _installed = (*forebay_cluster::peer::tls::crypto_provider()).clone().install_default();
    logging::start(config.log)?;
    forebay_tasks::log_panics();
    let runtime = Builder::new_multi_thread()
        .worker_threads(BACKGROUND_THREADS)
        .thread_name("background")
        .thread_stack_size(forebay_script::STACK_BYTES)
        .enable_all()
        .build()?;
    Ok(runtime)
}

/// Serves until a signal or SHUTDOWN, then drains. If this node can no longer take part in its
/// cluster ([`expelled`]), the function returns a failure without draining.
async fn serve(config: &Config, background: &Handle) -> Result<ExitCode, StartError> {
    let mut signals = Signals::listen()?;
    for Diagnostic { place, problem, hint, .. } in variables().others.into_iter().chain(config.risks()) {
        warn!("{place}: {problem}: {hint}");
    }
    // With `--tables` or `--feed-required`, the node may wait for the database here. A signal must
    // be able to end this wait.
    let checking = async {
        data_lock::wait_until_free(config).await;
        let (config, served) = tables::with_table_groups(config).await?;
        required_feeds::check(&config).await.map(|()| (config, served))
    };
    let (config, mut served) = tokio::select! {
        checked = checking => checked?,
        signal = signals.next() => {
            info!(signal, "received a signal, shutting down");
            return Ok(ExitCode::SUCCESS);
        }
    };
    let mut app = App::start(&config, background).await?;
    loop {
        let node = app.node().clone();
        tokio::select! {
            never = announce(&node, &config, app.ports(), served.take()) => match never {},
            signal = signals.next() => break info!(signal, "received a signal, shutting down"),
            () = node.gates.shutdown_requested() => break info!("SHUTDOWN was called"),
            reason = expelled(&node) => {
                let may_join_anew = node.member().is_some_and(|member| member.membership.may_join_anew());
                if let Some(directory) = config.identity.data_dir.as_ref().filter(|_| may_join_anew) {
                    warn!("the cluster has removed this node, so it joins as a new member (--remove-after)");
                    app.crash().await;
                    discard_log(directory).map_err(MembershipError::from)?;
                    app = App::start(&config, background).await?;
                    continue;
                }
                let problem = if node.is_frontend() { "this frontend cannot follow" } else { "this node cannot be a member of" };
                error!("{problem} its cluster: {reason}");
                // The workers must end before the runtime that drives their timers.
                let _late = tokio::time::timeout(RUNTIME_END, app.crash()).await;
                return Ok(ExitCode::FAILURE);
            }
            survivor = Survivor::when_requested(&node) => {
                app.end(Duration::ZERO, std::future::pending().boxed()).await;
                app = tokio::select! {
                    app = restart(&config, background, survivor) => app?,
                    _ = signals.next() => return Ok(ExitCode::FAILURE),
                };
            }
        }
    }
    let hurry = async move {
        // The wait must not be an argument of `info!`, because arguments are evaluated only if the
        // line is logged.
        let signal = signals.next_urgent().await;
        info!(signal, "received another signal, closing all connections at once");
    };
    let keeps_keys = app.drain(config.grace, hurry.boxed()).await;
    Ok(if keeps_keys { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Ends the start: logs its summary and the advice about the tables, and returns its memory.
async fn announce(node: &Node, config: &Config, ports: Ports, served: Option<ServedTables>) -> ! {
    summary::log_when_ready(node, config, ports).await;
    if let Some(served) = served {
        tables::log_advice(served);
    }
    tokio::time::sleep(SETTLING_TIME).await;
    memory::end_start();
    std::future::pending().await
}

/// Starts the node of a recovered cluster. The survivor may have the only copy of its keys, so a
/// failed start is repeated.
async fn restart(config: &Config, background: &Handle, survivor: Survivor) -> Result<App, StartError> {
    let mut survivor = Some(survivor);
    loop {
        match App::start_after(config, background, &mut survivor).await {
            Err(error) if survivor.is_some() => error!("the node keeps its keys, and tries again to start: {error}"),
            result => return result,
        }
        tokio::time::sleep(RESTART_PAUSE).await;
    }
}

/// Waits until this node can no longer be a member of its cluster, and returns the reason. On a
/// frontend, waits until it can no longer follow the cluster. In both cases, the process must be
/// restarted, and some reasons also require another configuration. On a node without a cluster, the
/// wait never ends.
async fn expelled(node: &Node) -> String {
    let Some(cluster) = &node.cluster else { return std::future::pending().await };
    let mut failures = cluster.failure();
    match failures.wait_for(Option::is_some).await.as_deref() {
        Ok(Some(reason)) => reason.clone(),
        _ => std::future::pending().await,
    }
}

fn print_diagnostics(diagnostics: &[Diagnostic], code: u8) -> ExitCode {
    for diagnostic in diagnostics {
        eprintln!("{diagnostic}");
    }
    let count = diagnostics.len();
    eprintln!("{count} {} in the configuration", if count == 1 { "error" } else { "errors" });
    ExitCode::from(code)
}
