package routeclient

// Writes returns the number of completed file writes.
func (c *Client) Writes() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.writes
}
