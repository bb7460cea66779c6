//! Accepts connections from other nodes, and hands them to the worker threads, which also serve
//! clients.

use std::sync::Arc;

use forebay_cluster::Listener;
use forebay_cluster::listener::PeerPort;
use futures_util::FutureExt;
use tokio_util::sync::CancellationToken;

use super::resp::Workers;

/// Accepts connections until the future is dropped.
pub async fn accept(listener: Listener, port: Arc<PeerPort>, workers: Arc<Workers>) {
    if forebay_platform::is_simulated() {
        return port.serve(listener, CancellationToken::new()).await;
    }
    let served = Arc::clone(&port);
    let hand_over = move |connection| {
        let (port, workers) = (Arc::clone(&served), Arc::clone(&workers));
        async move { workers.serve_peer(connection, port).await }.boxed()
    };
    port.accept(listener, Arc::new(hand_over), CancellationToken::new()).await;
}
