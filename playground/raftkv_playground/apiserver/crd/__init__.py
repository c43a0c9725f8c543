"""Custom resource support: structural schemas, defaulting, validation rules and CustomResourceDefinitions."""
