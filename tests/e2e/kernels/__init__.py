"""Tests the BPF program on the kernels of Debian, in virtual machines."""
