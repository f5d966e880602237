//! Finds the account and the address that an `smbd` process serves.
