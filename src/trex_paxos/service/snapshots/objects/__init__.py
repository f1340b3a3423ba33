"""The object form of a state. It holds any graph of objects, and needs no annotations.

It is not pickle. Equal graphs have equal bytes, a graph may have any depth, and only listed names
are ever loaded. ``table`` has the format.
"""
