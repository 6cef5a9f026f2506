"""The checks.  Each fault has one; `crier.diagnosis.diagnose` runs them."""
