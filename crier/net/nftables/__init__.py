"""Writes nftables tables over netlink.

docs/internals/building.md#dependencies says why neither nft(8) nor pyroute2 does it.

    attributes.py    encodes netfilter's attributes
    expressions.py   encodes the parts of a rule, named as in nft(8)
    intervals.py     turns networks into the elements of a set
    lease.py         lets rules expire
    ruleset.py       describes a table as data, and encodes the requests that create or change it
    table.py         sends them to the kernel

Constants have the names of linux/netfilter/nf_tables.h, and `TYPE_*` those of nft's datatype.h.
"""
