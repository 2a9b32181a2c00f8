package agent

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
)

// portsDefinition is a definition's field ports, in one of two forms.
type portsDefinition struct {
	further map[string]int32 // the agent's own: numbers by name, without the main port
	listed  []listedPort     // that of Consul 1.22: every port, with the main one as the default
}

type listedPort struct {
	Name    string
	Port    uint16
	Default bool
}

func (p *portsDefinition) UnmarshalJSON(text []byte) error {
	if bytes.HasPrefix(text, []byte("[")) {
		return json.Unmarshal(text, &p.listed)
	}
	return json.Unmarshal(text, &p.further)
}

// resolve returns the main port and the further ones. port is the definition's field of that name, or zero.
func (p portsDefinition) resolve(port uint16) (main uint16, further map[string]int32, _ error) {
	if len(p.listed) == 0 {
		return port, p.further, nil
	}
	further = map[string]int32{}
	defaults, seen := 0, map[string]bool{}
	for _, l := range p.listed {
		if seen[l.Name] {
			return 0, nil, fmt.Errorf("two ports are named %q: give each its own name", l.Name)
		}
		seen[l.Name] = true
		if l.Default {
			main, defaults = l.Port, defaults+1
		} else {
			further[l.Name] = int32(l.Port)
		}
	}
	switch {
	case defaults != 1:
		return 0, nil, fmt.Errorf("%d of the listed ports are the default: mark exactly one", defaults)
	case cmp.Or(port, main) != main:
		return 0, nil, errors.New("port differs from the default of ports: remove port")
	}
	return main, further, nil
}
