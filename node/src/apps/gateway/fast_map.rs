//! The hash map of the gateway. Its hasher is faster than that of the standard library.

use hashbrown::HashMap;

pub(super) type FastMap<K, V> = HashMap<K, V, foldhash::fast::RandomState>;
