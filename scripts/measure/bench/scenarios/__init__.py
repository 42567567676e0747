"""The scenarios. Each builds its hosts, and yields one sample per repetition."""
