"""The operator's decision logic: a pure function from the spec and the observed state to the next step."""
