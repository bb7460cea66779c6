"""The servers and scenes that the driver matrix, the suites and benches/whole-application share."""
