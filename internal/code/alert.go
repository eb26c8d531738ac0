package code

// AlertsOff is the warning of a cluster whose alerts have no receiver.
const AlertsOff = "alerts-off"
