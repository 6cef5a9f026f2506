"""The library's I/O: sockets, timers and threads around `Core`, and the public class `Member`."""
