package mysql

import (
	"errors"

	mysqldriver "github.com/go-sql-driver/mysql"
)

// ExceedsPacketLimit implements consume.packetLimiter.
func (dialect) ExceedsPacketLimit(err error) bool {
	return errors.Is(err, mysqldriver.ErrPktTooLarge) || errorNumber(err) == erPacketTooLarge
}
