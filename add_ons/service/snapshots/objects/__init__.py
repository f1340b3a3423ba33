"""The object form of a state, which holds any graph of objects and needs no annotations.

The form is not pickle. Equal graphs have equal bytes, a graph may have any depth, and only listed
names are ever loaded. Start with ``table``, which has the format.
"""
