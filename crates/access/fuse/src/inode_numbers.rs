//! The mapping between [`Node`]s and FUSE inode numbers.
//!
//! A live inode's number is its LIN, so it is the same on every client and across remounts. Other views set the top bit and
//! put an index for the view above the LIN.

use std::collections::HashMap;

use fuser::INodeNo;
use parking_lot::RwLock;
use rustix::io::Errno;
use types::Lin;
use vfs::{Node, Result, View};

const VIEW_FLAG: u64 = 1 << 63;
/// Leaves 19 bits for the views that one mount can visit.
const LIN_BITS: u32 = 44;
const LIN_MASK: u64 = (1 << LIN_BITS) - 1;
const VIEWS_MAX: usize = 1 << (63 - LIN_BITS);

pub struct InodeNumbers {
    root: Lin,
    views: RwLock<Views>,
}

#[derive(Default)]
struct Views {
    by_index: Vec<View>,
    indexes: HashMap<View, usize>,
}

impl InodeNumbers {
    /// Numbers the tree beneath `root`, which FUSE requires to be inode 1.
    pub fn new(root: Lin) -> Self {
        Self { root, views: RwLock::default() }
    }

    /// Returns the number of a node, or `EOVERFLOW` if it does not fit.
    pub fn number(&self, node: Node) -> Result<INodeNo> {
        let lin = node.lin.get();
        if node.view == View::Head && lin < VIEW_FLAG {
            return Ok(if node.lin == self.root { INodeNo::ROOT } else { INodeNo(lin) });
        }
        let Views { by_index, indexes } = &mut *self.views.write();
        let index = *indexes.entry(node.view).or_insert_with(|| {
            by_index.push(node.view);
            by_index.len() - 1
        });
        if lin > LIN_MASK || index >= VIEWS_MAX {
            return Err(Errno::OVERFLOW.into());
        }
        Ok(INodeNo(VIEW_FLAG | (index as u64) << LIN_BITS | lin))
    }

    pub fn node(&self, INodeNo(number): INodeNo) -> Result<Node> {
        if number < VIEW_FLAG {
            return Ok(Node::head(if number == INodeNo::ROOT.0 { self.root } else { Lin(number) }));
        }
        let view = self.views.read().by_index.get(((number - VIEW_FLAG) >> LIN_BITS) as usize).copied();
        Ok(Node { lin: Lin(number & LIN_MASK), view: view.ok_or(Errno::STALE)? })
    }
}
