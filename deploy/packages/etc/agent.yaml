# Settings of fairlead@agent.service. Each key is a flag of `fairlead agent --help`.
# Every user can read this file, so put FAIRLEAD_TOKEN=JOIN_TOKEN in /etc/fairlead/agent.env, with mode 0600.

#name: agent-1
#control: [10.0.0.5:7700]
#zone: a

# Other users cannot enter the data directory, so the socket is elsewhere.
socket: /run/fairlead-agent/agent.sock

# The users that may call the agent, by workload name. The default is every user.
#workload: {shop: www-data}

# Let programs call services by name. Their name server must be 127.77.0.53.
#proxy: true
