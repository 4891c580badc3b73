"""New code for the objects: the tasks of one member. Begin with `deploys`."""
