"""The actions that several rules share, by what they change. An action of a single rule is defined beside that rule."""
