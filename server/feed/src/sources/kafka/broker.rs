//! A connection to one broker.

mod login;

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::{Duration, Instant};

use forebay_origin::internals::{HandshakeError, Pem, TlsCause, TlsFiles, Verify, handshake};
use forebay_origin::{Diagnostic, KafkaConfig, KafkaTls};
use forebay_rows::kafka::wire::{WireReader, WireWriter};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;

use super::requests::{ApiVersions, Request, SupportedVersions, in_words};
/// The client id that brokers see.
const CLIENT: &str = "forebay";

/// The largest response in bytes. Requests ask for less, but a broker sends the first batch even if
/// it exceeds their limit.
const LARGEST_RESPONSE: usize = 64 << 20;

/// The longest time for opening a connection. The feed waits for all connections before it reads,
/// so a broker that does not answer delays the other partitions by this time.
const LONGEST_CONNECT: Duration = Duration::from_secs(10);

/// The first two bytes of a TLS alert, by which a listener with TLS answers a request without TLS.
const TLS_ALERT: [u8; 2] = [21, 3];

/// Why a connection or a request has failed.
#[derive(Debug, thiserror::Error)]
enum BrokerError {
    #[error("it has closed the connection")]
    Closed,
    #[error("it expects TLS")]
    SpeaksTls,
    #[error(transparent)]
    Handshake(#[from] HandshakeError),
    #[error(transparent)]
    Io(io::Error),
    #[error("{0}")]
    Other(String),
}

trait Wire: AsyncRead + AsyncWrite + Send + Unpin {}

impl<W: AsyncRead + AsyncWrite + Send + Unpin> Wire for W {}

/// A connection that handles one request after the other.
pub(super) struct Broker {
    wire: Box<dyn Wire>,
    config: Arc<KafkaConfig>,
    /// `host:port`.
    pub(super) name: String,
    correlation_id: i32,
    versions: SupportedVersions,
    timeout: Duration,
    /// The time at which the connection is replaced, because the broker will end its session.
    renew_at: Option<Instant>,
}

impl Broker {
    /// Connects and authenticates.
    pub(super) async fn connect(
        config: &Arc<KafkaConfig>,
        name: &str,
        timeout: Duration,
    ) -> Result<Broker, Diagnostic> {
        let mut broker = Broker::open(config, name, timeout).await?;
        if let Some(login) = &config.login {
            broker.sign_in(login).await?;
        }
        Ok(broker)
    }

    /// Connects, and asks for the supported versions.
    async fn open(config: &Arc<KafkaConfig>, name: &str, timeout: Duration) -> Result<Broker, Diagnostic> {
        let connecting = async {
            let mut broker = Broker {
                wire: dial(config, name).await?,
                config: Arc::clone(config),
                name: name.to_owned(),
                correlation_id: 0,
                versions: SupportedVersions::default(),
                timeout,
                renew_at: None,
            };
            broker.versions = broker.ask(&ApiVersions).await?;
            match broker.versions.error {
                0 => Ok(broker),
                error => Err(BrokerError::Other(in_words(error))),
            }
        };
        within(timeout.min(LONGEST_CONNECT), connecting).await.map_err(|problem| {
            let (setting, hint) = connect_hint(config, &problem);
            Diagnostic::unplaced(setting, format!("the broker {name}: {problem}"), hint)
        })
    }

    /// True if the broker supports the later version of the request.
    pub(super) fn supports<R: Request>(&self) -> bool {
        self.versions.highest.get(&R::KEY).is_some_and(|highest| *highest >= R::LATER_VERSION)
    }

    /// Sends a request and reads the response. `wait` is added to the time limit.
    pub(super) async fn request<R: Request>(&mut self, request: &R, wait: Duration) -> Result<R::Response, Diagnostic> {
        // Unlike a second authentication on the same connection, a new connection also works if
        // the new token belongs to another principal.
        if self.renew_at.is_some_and(|at| at <= Instant::now()) {
            *self = Broker::connect(&self.config, &self.name, self.timeout).await?;
        }
        self.ask_within(request, wait).await
    }

    async fn ask_within<R: Request>(&mut self, request: &R, wait: Duration) -> Result<R::Response, Diagnostic> {
        let asked = within(self.timeout + wait, self.ask(request)).await;
        asked.map_err(|problem| self.diagnostic("feed-brokers", &problem.to_string(), "see the broker's log"))
    }

    /// An error that names the broker.
    pub(super) fn diagnostic(&self, setting: &str, problem: &str, hint: &str) -> Diagnostic {
        Diagnostic::unplaced(setting, format!("the broker {}: {problem}", self.name), hint)
    }

    async fn ask<R: Request>(&mut self, request: &R) -> Result<R::Response, BrokerError> {
        self.correlation_id = self.correlation_id.wrapping_add(1);
        let is_later = self.supports::<R>();
        let (version, is_compact) =
            if is_later { (R::LATER_VERSION, R::IS_LATER_COMPACT) } else { (R::VERSION, false) };
        let mut head = WireWriter::default();
        head.int16(R::KEY).int16(version).int32(self.correlation_id).text(CLIENT);
        let mut writer = WireWriter { bytes: head.bytes, is_compact };
        request.write(writer.tags(), is_later);
        let mut message = (writer.bytes.len() as u32).to_be_bytes().to_vec();
        message.append(&mut writer.bytes);
        self.wire.write_all(&message).await?;
        self.wire.flush().await?;
        let response = self.receive().await?;
        let mut reader = if is_compact { WireReader::compact(&response) } else { WireReader::new(&response) };
        let correlation_id = reader.int32().map_err(|error| BrokerError::Other(error.to_string()))?;
        if correlation_id != self.correlation_id {
            return Err(BrokerError::Other("its response belongs to another request".to_owned()));
        }
        let read = reader.tags().and_then(|()| R::read(&mut reader, is_later));
        read.map_err(|error| BrokerError::Other(format!("its response cannot be read: {error}")))
    }

    async fn receive(&mut self) -> Result<Vec<u8>, BrokerError> {
        let length = self.wire.read_u32().await?;
        if length.to_be_bytes().starts_with(&TLS_ALERT) {
            return Err(BrokerError::SpeaksTls);
        }
        let length = length as usize;
        if length > LARGEST_RESPONSE {
            return Err(BrokerError::Other(format!(
                "its response has {length} bytes, and the limit is {LARGEST_RESPONSE}"
            )));
        }
        // Memory grows with the received bytes, and not with the announced length.
        let mut response = Vec::new();
        (&mut self.wire).take(length as u64).read_to_end(&mut response).await?;
        if response.len() == length { Ok(response) } else { Err(BrokerError::Closed) }
    }
}

async fn within<T>(limit: Duration, asking: impl Future<Output = Result<T, BrokerError>>) -> Result<T, BrokerError> {
    let asked = tokio::time::timeout(limit, asking).await;
    asked.unwrap_or_else(|_| Err(BrokerError::Other(format!("it did not answer within {limit:?}"))))
}

async fn dial(config: &KafkaConfig, name: &str) -> Result<Box<dyn Wire>, BrokerError> {
    #[expect(clippy::disallowed_methods, reason = "no simulation has Kafka")]
    let stream = TcpStream::connect(name).await?;
    stream.set_nodelay(true)?;
    let pem = |setting, file: &String| Pem { setting, value: file.clone() };
    let authority = match &config.tls {
        KafkaTls::Off => return Ok(Box::new(stream)),
        KafkaTls::WellKnown => None,
        KafkaTls::Authorities(file) => Some(pem("feed-tls", file)),
    };
    let certificate = config.certificate.as_ref().map(|own| pem("feed-tls-cert", &own.chain));
    let key = config.certificate.as_ref().map(|own| pem("feed-tls-key", &own.key));
    let host = name.rsplit_once(':').map_or(name, |(host, _)| host).trim_matches(['[', ']']);
    let files = TlsFiles { authority, certificate, key, ..TlsFiles::default() };
    Ok(Box::new(handshake(stream, host, Verify::Name, &files).await?))
}

/// The setting that probably causes a failed connection, and how to correct it.
fn connect_hint(config: &KafkaConfig, problem: &BrokerError) -> (&'static str, &'static str) {
    let cause = match problem {
        BrokerError::Closed => TlsCause::Closed,
        BrokerError::Handshake(error) => error.cause,
        BrokerError::Io(error) => TlsCause::of(error),
        BrokerError::SpeaksTls | BrokerError::Other(_) => TlsCause::Other,
    };
    let is_closed = cause == TlsCause::Closed;
    match config.tls {
        KafkaTls::Off if matches!(problem, BrokerError::SpeaksTls) => {
            ("feed-tls", "give --feed-tls on, or a PEM file with its authority")
        }
        KafkaTls::Off if is_closed => ("feed-tls", "if the listener on this port expects TLS, give --feed-tls on"),
        _ if cause == TlsCause::UnknownIssuer => {
            ("feed-tls", "give --feed-tls FILE, with the authority of the broker's certificate in PEM")
        }
        _ if cause == TlsCause::InvalidCertificate => {
            ("feed-tls", "the broker's certificate must be valid now, and for the host in its address")
        }
        _ if is_closed && matches!(problem, BrokerError::Handshake(_)) => (
            "feed-tls",
            "if the listener on this port has no TLS, give --feed-tls off, or the port of another listener",
        ),
        _ if is_closed || cause == TlsCause::Alert => (
            "feed-tls-cert",
            "if the broker asks for a client certificate, give --feed-tls-cert and --feed-tls-key with one that it trusts",
        ),
        _ => (
            "feed-brokers",
            "is the broker up, and are host and port right? all brokers must be reachable from here, at the addresses in \
             their advertised.listeners",
        ),
    }
}

impl From<io::Error> for BrokerError {
    fn from(error: io::Error) -> BrokerError {
        if error.kind() == ErrorKind::UnexpectedEof { BrokerError::Closed } else { BrokerError::Io(error) }
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    /// The hint for a listener that answers the first bytes with `answer`, and closes the connection.
    async fn hint_after(answer: &'static [u8], tls: KafkaTls) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let name = listener.local_addr().unwrap().to_string();
        let serving = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            stream.read_u8().await.unwrap();
            stream.write_all(answer).await.unwrap();
            stream.shutdown().await.unwrap();
            // Unread bytes would reset the connection before the client has the answer.
            let _may_be_reset = stream.read_to_end(&mut Vec::new()).await;
        };
        let config = Arc::new(KafkaConfig { tls, ..KafkaConfig::default() });
        let connecting = async { Broker::connect(&config, &name, Duration::from_secs(20)).await.err() };
        tokio::join!(connecting, serving).0.expect("the listener is no broker").hint
    }

    #[tokio::test]
    async fn the_way_in_which_a_connection_ends_selects_the_hint() {
        const FATAL_ALERT: &[u8] = &[21, 3, 3, 0, 2, 2, 42];
        for (answer, tls, words) in [
            (&[][..], KafkaTls::Off, "if the listener on this port expects TLS"),
            (FATAL_ALERT, KafkaTls::Off, "give --feed-tls on, or a PEM file"),
            (&[], KafkaTls::WellKnown, "if the listener on this port has no TLS"),
            (FATAL_ALERT, KafkaTls::WellKnown, "if the broker asks for a client certificate"),
        ] {
            let hint = hint_after(answer, tls).await;
            assert!(hint.starts_with(words), "{words}: {hint}");
        }
    }

    #[tokio::test]
    async fn an_unreadable_ca_file_is_reported_with_its_setting() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let name = listener.local_addr().unwrap().to_string();
        let tls = KafkaTls::Authorities("/nowhere/ca.pem".to_owned());
        let config = Arc::new(KafkaConfig { tls, ..KafkaConfig::default() });
        let connected = Broker::connect(&config, &name, Duration::from_secs(20)).await;
        let problem = connected.err().map(|diagnostic| diagnostic.problem).unwrap_or_default();
        assert!(problem.starts_with(&format!("the broker {name}: feed-tls: /nowhere/ca.pem: ")), "{problem}");
    }
}
