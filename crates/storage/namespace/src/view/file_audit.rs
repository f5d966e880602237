//! Queries of the file audit and of open handles.
