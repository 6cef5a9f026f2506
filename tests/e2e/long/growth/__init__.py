"""The soak that fails if anything in controller or speaker grows without a bound."""
