"""A client's program in a simulation of one member."""

from ostraka.model.engine import Settings
from ostraka.model.ids import SECOND
from ostraka.simulation.cluster.client_process import ClientProcess
from ostraka.simulation.cluster.world import World
from ostraka.simulation.workloads.programs import Programs


def simulate(program):
    """Run a client's coroutine against one member."""
    world, ended = World(1, nodes=1, faults=[], workload=Programs, settings=Settings()), []
    world.boot(1)
    world.run_for(3 * SECOND)
    ClientProcess(world, world.rng("client"), world.workload._ports.get).start(program, ended.append)
    assert world.run_until(lambda: ended, 600 * SECOND)
    if ended[0] is not None:
        raise ended[0]
