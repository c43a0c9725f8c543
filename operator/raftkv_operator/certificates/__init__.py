"""A cluster's TLS certificates: which are required, which are due for renewal, and how they are created.

Theory of operation
-------------------
Members mount one Secret for their client port, and clients use another. The operator always writes both, whether the
certificates come from the cluster's own CA, from cert-manager or from user-supplied Secrets. Every certificate is
therefore validated before it reaches a member, and members keep their current certificate if a renewed one is unusable.

A third Secret identifies the members to each other. Its certificate always comes from the cluster's own CA, because
an external CA also signs for other workloads. It lasts as long as that CA, so that the quorum outlives an absent
operator. The own CA issues applications only certificates for client authentication, which the peer port rejects.

Each pod receives a changed Secret when its kubelet syncs it, up to two minutes later. A CA is rotated in the following
order, so that no connection is rejected in the meantime:

1. The new CA is trusted in addition to the old one.
2. Certificates signed by the new CA are presented once every peer trusts it. The cluster's own CA is trusted
   immediately, because the old CA cross-signs it and the cross-signed certificate is sent with each chain. If the old
   CA's Secret was deleted, it cannot sign the new CA, and the members keep their old certificate until step 3 ends.
3. The old CA is trusted for one more week, for clients that have a copy of it.

An expired certificate is replaced without these steps, because every peer already rejects it.

``pem`` handles X.509, ``rotation`` tracks these steps, ``expiry`` finds the date on which a chain stops working,
``plan`` decides which changes are due, and ``secret_format`` defines the layout of the Secrets. Only the keys and
serial numbers are random.
"""
