"""Keeps each flow on the node that serves it, and spreads new ones (`--balance`), with a BPF program.

docs/keeping.md explains the method.  This folder has the program, and the code that handles it in the kernel:

    bpf/             the program.  `layout.py` is made from `shared.h`, the structures of its maps
    loader.py        loads it when the speaker starts; `memory.py` sizes its tables, `pins.py` keeps them
    program.py       reads and writes its maps; `keys.py` and `shares.py` make their entries
    flows.py         cleans, grows and counts the tables of flows; `conntrack.py` finds older flows
    attachments.py   keeps it first at each interface; `leftovers.py` removes what earlier speakers have left
    state_file.py    tells the next speaker which programs are Crier's, and which nodes they ask

`speaker/features/persistence` decides what the maps contain.
"""
