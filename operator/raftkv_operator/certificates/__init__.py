"""Certificates of a cluster: which there should be, what is due, and how they are made.

Theory of operation
-------------------
Members mount one Secret, and clients use another. Both are always written by the operator, wherever certificates come
from: an authority of the cluster's own, cert-manager, or Secrets that somebody else keeps. So nothing reaches a node
that was not looked at before, and members go on with what they have when a renewal is of no use.

Who trusts whom changes in an order that cuts nobody off, though each pod takes up a changed Secret when its kubelet
gets to it, up to two minutes later:

1. A new authority is trusted beside the old one.
2. Certificates that it has signed are shown when everybody knows it. An authority of the cluster's own is known at
   once: the old one has signed it as well, and that goes along with each certificate. If the old CA's Secret
   was deleted, it cannot sign the new CA, and the members keep their old certificate until step 3 ends.
3. The old one is trusted for a week more, for clients that have a copy of it.

``pem`` knows X.509, ``plan`` what is due, ``stored`` how it lies in Secrets. Only the keys are drawn at random.
"""
