package search

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestArgument_MatchesOneValue(t *testing.T) {
	const body = ` {"Order": 10444, "Big": 9007199254740993, "Price": 1.50, "Name": "Zo\u00eb", "Code": "007", "Empty": "", "Paid": true,
		"Gift": null, "a.b": "c=d", "Items": [{"SKU": "A-7"}, 5], "Cart": {"Order": 1}, "Huge": 1e999999999}`
	for _, text := range []string{
		"Order=10444", "$.Order=10444", ".Order = 10444", "Order=10444.0", "Big=9007199254740993", "Price=1.5", "Name=Zoë", `Name="Zoë"`,
		"Code=007", "Empty=", "Paid=true", "Gift=null", `["a.b"]=c=d`, "Items[0].SKU=A-7", "Items.1=5", "Cart.Order=1",
	} {
		assert.True(t, HasArgument([]byte(body), text), text)
	}
	for _, text := range []string{
		"", "Order=1044", "order=10444", `Order="10444"`, "Order=1", "Big=9007199254740992", "Code=7", "Name=zoë", "Missing=", "Missing=null",
		"Items[2]=5", "Items.-1=5", "Gift.x=null", `Cart={"Order": 1}`, "Order.x=10444", "Huge=1", "Order=%", "Order=10444' OR 1=1",
	} {
		assert.False(t, HasArgument([]byte(body), text), text)
	}
}

func TestArgument_MatchesOnlyJSON(t *testing.T) {
	for _, body := range []string{"", "Order=1", `{"Order":1`, `{"Order":1}x`, "\xff", "1", "null"} {
		assert.False(t, HasArgument([]byte(body), "Order=1"), body)
	}
}

func TestParseArgument_RejectsOtherText(t *testing.T) {
	for _, text := range []string{"Order", "=1", "a..b=1", "a[=1", "a[x]=1", `["\x"]=1`, " "} {
		_, err := ParseArgument(text)
		assert.ErrorContains(t, err, "is not PATH=VALUE", text)
	}
}
