//! Opens the connections of gRPC channels to other nodes.

use std::io;
use std::task::{Context, Poll};
use std::time::Duration;

use forebay_platform::net::NetStream;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use hyper_util::rt::TokioIo;
use tokio_rustls::client::TlsStream;
use tokio_util::either::Either;
use tonic::codegen::Service;
use tonic::codegen::http::Uri;
use tonic::transport::Endpoint;

use crate::access::{Access, handshake};

type ChannelStream = Either<NetStream, Box<TlsStream<NetStream>>>;

/// Connects to one node, and exchanges the proofs of [`Access`] with it.
#[derive(Clone)]
pub struct Connector {
    address: String,
    access: Access,
    within: Duration,
}

impl Connector {
    /// `address` is a host and a port. `within` is the time limit for one round trip, such as the
    /// TCP connection or the TLS handshake.
    pub fn new(address: &str, access: &Access, within: Duration) -> Connector {
        Connector { address: address.to_owned(), access: access.clone(), within }
    }

    /// The endpoint for a channel that uses this connector.
    ///
    /// # Errors
    /// When the address is invalid.
    pub fn endpoint(&self) -> Result<Endpoint, tonic::transport::Error> {
        Endpoint::from_shared(format!("http://{}", self.address))
    }

    pub(crate) async fn connect(&self) -> io::Result<NetStream> {
        handshake::connect(&self.address, &self.access, self.within).await
    }

    /// TLS is not left to tonic, because its channels keep their first certificates for ever.
    async fn connect_securely(self) -> io::Result<ChannelStream> {
        let stream = self.connect().await?;
        let Some(tls) = &self.access.tls else { return Ok(Either::Left(stream)) };
        let secured = handshake::in_time(self.within, tls.connect(&self.address, stream)).await?;
        Ok(Either::Right(Box::new(secured)))
    }
}

impl Service<Uri> for Connector {
    type Response = TokioIo<ChannelStream>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Self::Response>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        self.clone().connect_securely().map(|connected| connected.map(TokioIo::new)).boxed()
    }
}
