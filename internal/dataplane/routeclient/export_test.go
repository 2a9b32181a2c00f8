package routeclient

// Writes counts the files that were written whole.
func (h *Client) Writes() int {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.writes
}
