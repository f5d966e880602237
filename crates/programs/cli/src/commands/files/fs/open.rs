//! `holdfast fs open`: lists and closes open files.
