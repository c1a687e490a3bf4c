//! Fault injection, to test how peers and clients react to a faulty node. Production nodes inject no faults.

/// Corrupts values inside a node. Each method returns a replacement for its argument, or `None` to leave it unchanged.
pub trait Faults: Send + Sync + 'static {
    /// Changes the request that the module gets for an entry, as if the module depended on something outside the log.
    fn replace_request(&self, request: &[u8]) -> Option<Vec<u8>>;

    /// Changes the module's response before the client gets it.
    fn replace_response(&self, response: &[u8]) -> Option<Vec<u8>>;

    /// Changes the image digest that is reported to peers.
    fn replace_image_digest(&self, digest: u128) -> Option<u128>;
}
