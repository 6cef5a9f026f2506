"""The BPF program of connection persistence and `--balance`, and the code that handles it in the kernel.

The program forwards each packet for a VIP to the node that has its flow.  docs/internals/persistence.md
explains the method.

    bpf/             the program.  `layout.py` is made from `shared.h`, the structures of its maps
    loader.py        loads it when the speaker starts; `memory.py` sizes its tables, `pins.py` pins them
    program.py       reads and writes its maps; `keys.py` and `shares.py` make their entries
    flows.py         cleans, grows and counts the tables of flows; `conntrack.py` finds older flows
    attachments.py   attaches it to interfaces; `leftovers.py` removes what earlier speakers have left
    state_file.py    tells the next speaker which programs are Crier's, and which peers they forward to

The parent folder decides what the maps contain.
"""
