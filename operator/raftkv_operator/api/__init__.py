"""The operator's public interface: the types of the custom resource, and every name that others may depend on."""
