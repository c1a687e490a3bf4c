//! Faults for a node in tests, to see how its peers and clients react. Real nodes have none.

/// Replaces values inside a node by wrong ones. Each method may return a replacement for its argument; None leaves it
/// unchanged.
pub trait Faults: Send + Sync + 'static {
    /// Changes the request that the module gets for an entry, as if the module depended on something outside the log.
    fn replace_request(&self, request: &[u8]) -> Option<Vec<u8>>;

    /// Changes the module's response before the client gets it.
    fn replace_response(&self, response: &[u8]) -> Option<Vec<u8>>;

    /// Changes the digest that peers are told of an image.
    fn replace_image_digest(&self, digest: u128) -> Option<u128>;
}
