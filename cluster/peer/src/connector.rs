//! Opens the connections of gRPC channels to other nodes.

use std::io;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tonic::codegen::Service;
use tonic::codegen::http::Uri;
use tonic::transport::Endpoint;

use crate::access::{Access, handshake};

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
    /// When the address or the certificates are invalid.
    pub fn endpoint(&self) -> Result<Endpoint, tonic::transport::Error> {
        let Connector { address, access, within } = self;
        match &access.tls {
            None => Endpoint::from_shared(format!("http://{address}")),
            Some(tls) => Endpoint::from_shared(format!("https://{address}"))?.tls_config(tls.client(address, *within)),
        }
    }

    pub(crate) async fn connect(self) -> io::Result<TcpStream> {
        handshake::connect(&self.address, &self.access, self.within).await
    }
}

impl Service<Uri> for Connector {
    type Response = TokioIo<TcpStream>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<TokioIo<TcpStream>>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        self.clone().connect().map(|connected| connected.map(TokioIo::new)).boxed()
    }
}
