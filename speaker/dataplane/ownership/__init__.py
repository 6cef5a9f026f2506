"""Decides which speaker answers for each VIP.  Does no I/O.

Read `decision` first: it has the theory of operation, and the rules for one VIP.  `core` applies them to all
VIPs, and `docs/ownership.md` has the map.  These are the details.

Records.  If a speaker must stop and no other one answers, it *releases* the VIP: it writes a record without a
speaker.  The owner that remains after a partition announces the VIP again.  All speakers learn all records.

A speaker that starts answers for nothing until it has reached another one and has had 0.2 s to get the
records; if it reaches none, it waits for 3 s.  So a node that returns does not take its VIPs back.

A take-over is *provisional* if the new owner has no majority or gets no frame from the LAN, because it may be
the one that is cut off (`provisional`).  It hands the VIP over to the first candidate when that one returns.
The take-over becomes final after the first frame, with a delay as long as the silence was: at least 0.5 s, at
most 3 s.  A silence that ends in the moment of the take-over is too short for this rule, so the VIP can move
then.

A speaker sends a record:
- to all when it has written it: three times within 0.3 s, because datagrams can be lost,
- to a speaker that joins gossip or returns, that announces one of its VIPs, or that sends a lower record,
- twice a second to a speaker that must answer or hand over.  Only ten witnesses of the VIP do that.

A speaker that finds its own name in a record answers if its node is a candidate, and releases the VIP
otherwise.  A second owner that stops sends the record of the first one to all.  Then the first one announces
the VIP again.  No other VIP is announced when a speaker returns.

Hand-overs.  The new node is the first candidate whose speaker runs.  If that speaker hangs meanwhile, the
next one is asked, and keeps the VIP. If the first one wakes, it ignores the old question, provided that the
new record reaches it within 10 ms.  Otherwise both answer until they have compared their records (rule 4).  A
speaker that starts agrees only when its kernel can find the open connections.  There are six reasons for a
hand-over:

- The owner is no candidate any more.
- The owner cannot serve the VIP, and another candidate can (`Availability.judge`).
- Another node has become the first candidate, or a node of a better tier works again.
- The VIP had no record, and its first candidate runs now.  When a whole cluster boots, the first speaker
  takes all VIPs.
- The owner's speaker is back, so the stand-in asks this one.
- The speaker stops.  It waits for a second at most, and does so also if it is alone: another speaker may just
  be starting, and must learn which node has the VIPs.

Address conflicts.  If another host answers a probe, the node reports that; with `--conflict-policy=yield` it
also leaves the address to this host.  By default, an owner answers each foreign announcement with its own, at
most every 10 s (`conflicts`).  An address counts as a node's if the kubelet reports it, or if one speaker
publishes it and another one finds that the node answers for it.  One speaker's word is not enough, because a
stolen token could silence any VIP then.

`tests/speaker/scenarios` has short examples.
"""
