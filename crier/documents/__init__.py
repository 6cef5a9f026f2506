"""Defines the JSON documents that a speaker serves, and the rules that their writers and readers share.

`speaker_documents.py` has the main ones.  `crier.inspect` reads them, and `crier.diagnosis` judges them.  The
speaker imports neither of those two.
"""
