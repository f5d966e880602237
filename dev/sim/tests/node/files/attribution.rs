//! To whom changes are attributed, and what blocked users may do.
