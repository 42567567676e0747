//! The DCS backend for Kubernetes, on ConfigMaps or Endpoints.
