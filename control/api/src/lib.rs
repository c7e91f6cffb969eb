//! The JSON objects of the control plane's HTTP API.
