//! The identity that a node or a frontend sends when it opens a stream to another node. The other
//! node checks the identity before it reads any request. A frontend is a process that forwards
//! clients' requests to the nodes, and stores no data.

use std::str::FromStr;

use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::{Request, Status};

use forebay_proto::PEER_PROTOCOL;
use forebay_slots::NodeNumber;
use forebay_slots::{ClusterId, Incarnation};

/// Marks the refusal of a node that is starting.
const NOT_YET: &str = "forebay-not-yet";

const PROTOCOL: &str = "forebay-protocol";
const CLUSTER: &str = "forebay-cluster";
const NODE: &str = "forebay-node";
const INCARNATION: &str = "forebay-incarnation";
const EPOCH: &str = "forebay-epoch";
const ADDRESSEE: &str = "forebay-to";

/// How a node or a frontend identifies itself when it opens a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hello {
    pub cluster: ClusterId,
    /// `None` for a frontend, because it is not a member.
    pub number: Option<NodeNumber>,
    pub incarnation: Incarnation,
    /// The epoch of the caller's topology.
    pub epoch: u64,
}

/// Why a caller is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallerRefusal {
    #[error(
        "the caller speaks version {theirs} of the protocol between nodes, this node speaks {ours}: run one release everywhere"
    )]
    Version { theirs: String, ours: u32 },
    #[error(
        "the caller belongs to cluster {theirs}, and this node to cluster {ours}: one of the two processes has the wrong address or another cluster's data directory"
    )]
    Cluster { theirs: ClusterId, ours: ClusterId },
    #[error("this node is not a member of a cluster yet")]
    NotYet,
    #[error("the stream is meant for node {0}, which no longer has this address")]
    Addressee(NodeNumber),
    #[error("the caller does not identify itself ({0})")]
    Unidentified(&'static str),
}

impl Hello {
    pub(crate) fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        let metadata = request.metadata_mut();
        metadata.insert(PROTOCOL, PEER_PROTOCOL.into());
        if let Ok(cluster) = MetadataValue::from_str(&self.cluster.to_string()) {
            metadata.insert(CLUSTER, cluster);
        }
        if let Some(number) = self.number {
            metadata.insert(NODE, number.0.into());
        }
        metadata.insert(INCARNATION, self.incarnation.0.into());
        metadata.insert(EPOCH, self.epoch.into());
        request
    }

    /// As [`Self::request`], for a stream that only the member `to` may accept. After a restart,
    /// another member may have its address.
    pub(crate) fn request_for<T>(&self, to: NodeNumber, message: T) -> Request<T> {
        let mut request = self.request(message);
        request.metadata_mut().insert(ADDRESSEE, to.0.into());
        request
    }

    /// Reads the caller's identity, and checks that it belongs to this cluster.
    ///
    /// # Errors
    /// When the caller belongs to another cluster, speaks another version, does not identify
    /// itself, or means another member. Also when this node is not a member of a cluster yet
    /// (`here` is `None`).
    pub(crate) fn read(metadata: &MetadataMap, here: Option<&Hello>) -> Result<Hello, CallerRefusal> {
        let version = text(metadata, PROTOCOL)?;
        if version.parse() != Ok(PEER_PROTOCOL) {
            return Err(CallerRefusal::Version { theirs: version.to_owned(), ours: PEER_PROTOCOL });
        }
        let cluster = ClusterId::parse(text(metadata, CLUSTER)?).map_err(|_| CallerRefusal::Unidentified(CLUSTER))?;
        let ours = here.ok_or(CallerRefusal::NotYet)?.cluster;
        if cluster != ours {
            return Err(CallerRefusal::Cluster { theirs: cluster, ours });
        }
        let addressee = metadata.get(ADDRESSEE).map(|_| number(metadata, ADDRESSEE)).transpose()?.map(NodeNumber);
        if let Some(other) = addressee.filter(|meant| here.and_then(|here| here.number) != Some(*meant)) {
            return Err(CallerRefusal::Addressee(other));
        }
        Ok(Hello {
            cluster,
            number: metadata.get(NODE).map(|_| number(metadata, NODE)).transpose()?.map(NodeNumber),
            incarnation: Incarnation(number(metadata, INCARNATION)?),
            epoch: number(metadata, EPOCH)?,
        })
    }
}

impl From<CallerRefusal> for Status {
    fn from(refusal: CallerRefusal) -> Status {
        let mut status = Status::permission_denied(refusal.to_string());
        if refusal == CallerRefusal::NotYet {
            status.metadata_mut().insert(NOT_YET, 1.into());
        }
        status
    }
}

impl CallerRefusal {
    /// True for the status of [`CallerRefusal::NotYet`].
    pub(crate) fn is_not_yet(status: &Status) -> bool {
        status.metadata().contains_key(NOT_YET)
    }
}

fn text<'m>(metadata: &'m MetadataMap, name: &'static str) -> Result<&'m str, CallerRefusal> {
    metadata.get(name).and_then(|value| value.to_str().ok()).ok_or(CallerRefusal::Unidentified(name))
}

fn number<N: FromStr>(metadata: &MetadataMap, name: &'static str) -> Result<N, CallerRefusal> {
    text(metadata, name)?.parse().map_err(|_| CallerRefusal::Unidentified(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    const HERE: Hello = Hello {
        cluster: ClusterId([1; 16]),
        number: Some(NodeNumber(3)),
        incarnation: Incarnation(u64::MAX),
        epoch: 9,
    };

    #[test]
    fn a_caller_is_identified_by_its_metadata() {
        for caller in [HERE, Hello { number: None, epoch: 0, ..HERE }] {
            assert_eq!(Hello::read(caller.request(()).metadata(), Some(&HERE)), Ok(caller));
        }
    }

    #[test]
    fn callers_of_other_clusters_and_versions_are_refused() {
        let theirs = ClusterId([2; 16]);
        let stranger = Hello { cluster: theirs, ..HERE }.request(());
        let refused = CallerRefusal::Cluster { theirs, ours: HERE.cluster };
        assert_eq!(Hello::read(stranger.metadata(), Some(&HERE)), Err(refused));
        assert_eq!(Hello::read(HERE.request(()).metadata(), None), Err(CallerRefusal::NotYet));
        assert!(CallerRefusal::is_not_yet(&CallerRefusal::NotYet.into()));
        assert!(!CallerRefusal::is_not_yet(&CallerRefusal::Unidentified(PROTOCOL).into()));
        assert_eq!(Hello::read(&MetadataMap::new(), Some(&HERE)), Err(CallerRefusal::Unidentified(PROTOCOL)));
        let mut newer = HERE.request(());
        newer.metadata_mut().insert(PROTOCOL, (PEER_PROTOCOL + 1).into());
        assert!(matches!(Hello::read(newer.metadata(), Some(&HERE)), Err(CallerRefusal::Version { .. })));
    }
}
