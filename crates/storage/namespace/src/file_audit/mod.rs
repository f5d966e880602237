//! Records who changed which file, in the batch of the change itself.

mod block;
mod describe;
