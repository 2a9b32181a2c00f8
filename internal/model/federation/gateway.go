package federation

// GatewayState is the part of a State that the leader sends to gateways, and that they keep on disk.
type GatewayState struct {
	Peers         map[string]GatewayPeer `json:"peers,omitempty"`
	Exports       map[string]Export      `json:"exports,omitempty"`
	SignalSources SignalSources          `json:"signalSources,omitzero"`
	Signal        Signal                 `json:"signal,omitzero"`
}

// GatewayPeer is what a gateway needs in order to exchange requests with a [Peer].
type GatewayPeer struct {
	TrustDomain string   `json:"trustDomain"`
	Bundle      []byte   `json:"bundle"`
	Gateways    []string `json:"gateways,omitempty"`
	Revoked     []string `json:"revoked,omitempty"`
}

// ForGateways returns the part of the leader's state that gateways need.
func (s *State) ForGateways() GatewayState {
	g := GatewayState{Peers: map[string]GatewayPeer{}, Exports: s.Exports, SignalSources: s.SignalSources, Signal: s.Signal}
	for name, p := range s.Peers {
		g.Peers[name] = GatewayPeer{TrustDomain: p.TrustDomain, Bundle: p.Bundle, Gateways: p.Gateways, Revoked: p.Revoked}
	}
	return g
}

// ApplyTo copies g into a gateway's state. Pass it to [Holder.Update].
func (g GatewayState) ApplyTo(s *State) {
	s.Peers, s.Exports, s.SignalSources, s.LeaderSignal = map[string]Peer{}, g.Exports, g.SignalSources, g.Signal
	for name, p := range g.Peers {
		s.Peers[name] = Peer{TrustDomain: p.TrustDomain, Bundle: p.Bundle, Gateways: p.Gateways, Revoked: p.Revoked}
	}
}
