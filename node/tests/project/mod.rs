//! Checks the project itself: the structure of its code, its docs and its examples.

mod architecture;
mod examples;
mod import_circles;
mod links;
mod manual_code;
mod manual_pieces;
mod public_items;
mod rows;
