//! Gives restored directories their exports, quotas and placement rules back.
