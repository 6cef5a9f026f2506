"""Takes the pods of a dead node out of the Services."""
