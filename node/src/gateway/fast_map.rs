//! The hash map of the gateway.

/// Its hasher is faster than that of the standard library. The seed is fixed, because a simulation
/// must repeat the order of its entries. Clients choose no keys.
pub(super) type FastMap<K, V> = hashbrown::HashMap<K, V, foldhash::fast::FixedState>;
