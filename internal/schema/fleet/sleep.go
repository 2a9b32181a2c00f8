package fleet

// SleepGeneration counts how often a slot or service has gone to sleep or woken up, so it is odd during
// sleep. Both the leader and hosts advance it, and the higher value wins. A late or repeated command
// therefore cannot stop an instance that a request has woken.
type SleepGeneration uint64

// Asleep reports whether no process should run until a request arrives.
func (g SleepGeneration) Asleep() bool { return g%2 == 1 }

// Sleep returns the first generation from g on that is asleep.
func (g SleepGeneration) Sleep() SleepGeneration { return g | 1 }

// Wake returns the first generation from g on that is awake.
func (g SleepGeneration) Wake() SleepGeneration { return g + g%2 }
