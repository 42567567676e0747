---
namespace: tamada
name: cluster
# `make dist` puts Tamada's version here.
version: 0.0.0
description: Deploys and patches a PostgreSQL cluster with Tamada
readme: README.md
authors: [The Tamada authors]
license: [MIT, Apache-2.0]
repository: ''
tags: [database, postgresql]
