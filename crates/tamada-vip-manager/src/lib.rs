//! `tamada vip`: a replacement for vip-manager.
