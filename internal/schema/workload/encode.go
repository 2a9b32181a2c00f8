package workload

import (
	"maps"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/base/canonical"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
)

// encode returns the canonical encoding of t, with the field numbers of template.proto. Naming a default does not change it.
func (t Template) encode() canonical.Message {
	t.Protocol, t.Runtime = t.nonDefaultProtocol(), t.KubernetesRuntime()
	return appendTemplate(make(canonical.Message, 0, 256), &t)
}

func encodeProbe(p fleet.Probe) canonical.Message {
	return canonical.Message{}.Text(1, string(p.Type)).Text(2, p.Path).Map(3, p.Headers).Text(4, p.GRPCService).
		List(5, p.Command).Duration(6, p.InitialDelay).Duration(7, p.Period).Duration(8, p.Timeout).
		Int(9, int64(p.SuccessThreshold)).Int(10, int64(p.FailureThreshold)).Duration(11, p.StartInterval)
}

func appendTmpfs(m canonical.Message, field uint64, options map[string]string) canonical.Message {
	for _, dir := range slices.Sorted(maps.Keys(options)) {
		m = m.Nested(field, canonical.Message{}.Text(1, dir).Text(2, options[dir]))
	}
	return m
}

func appendAmounts(m canonical.Message, field uint64, amounts map[string]int64) canonical.Message {
	for _, name := range slices.Sorted(maps.Keys(amounts)) {
		m = m.Nested(field, canonical.Message{}.Nested(1, canonical.Message(name)).Int(2, amounts[name]))
	}
	return m
}
