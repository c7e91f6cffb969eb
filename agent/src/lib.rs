//! Wakes, suspends and sizes the endpoints of a control plane.
