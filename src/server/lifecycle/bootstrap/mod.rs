//! Finds out what the `--join` list leads to, and bootstraps a cluster with the other nodes on it.
//!
//! A node without a cluster repeatedly asks which node is at each address of its list. If a listed
//! node belongs to a cluster, it joins that one. If the list names the node itself, and all listed
//! nodes are empty and wait for the same identities, the node with the smallest identity bootstraps
//! the cluster:
//!
//! 1. It generates the id and the node key of the cluster, and stores them.
//! 2. It offers them to each other voter. A voter *agrees* by storing them in place of any earlier
//!    ones. That binds it to nothing, so no node is stuck if the bootstrapping node is killed now.
//! 3. When all have agreed, it writes the first entries, which name all voters. Until they are
//!    durable, it sends nothing, and after a crash it starts as a new node.
//! 4. It campaigns. Each voter is bound to the cluster by the first link that proves knowledge of
//!    the key, like any newcomer. From then on, that voter agrees to no other bootstrap.
//!
//! A listed node that waits to join as a read replica takes no part in this, and joins afterwards.
//!
//! The bootstrapping node may lose its disk after step 3, so that the same nodes bootstrap another
//! cluster. The first one can never commit an entry then: all its other voters have replaced its
//! key, and it would need a leader to admit them again.
//!
//! `replica/lifecycle/machine.rs` has all conditions of a bootstrap.
//!
//! | file | what it does |
//! |---|---|
//! | [`questions`] | asks and answers, and offers and stores the node key |
//! | [`name`] | names a node that has no `--id` |

pub mod name;
pub mod questions;
