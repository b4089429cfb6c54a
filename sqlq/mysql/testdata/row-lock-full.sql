CREATE TABLE IF NOT EXISTS `jobs` (
    `id` BIGINT NOT NULL AUTO_INCREMENT PRIMARY KEY,
    `retry_after` DATETIME(6) NOT NULL DEFAULT (UTC_TIMESTAMP(6)),
    `processed_at` DATETIME(6),
    `attempt` INT NOT NULL DEFAULT 1,
    `priority` INT NOT NULL DEFAULT 0,
    `queue` VARCHAR(255) CHARACTER SET utf8mb4 COLLATE utf8mb4_bin NOT NULL,
    `msg_key` VARCHAR(255) CHARACTER SET utf8mb4 COLLATE utf8mb4_bin,
    `headers` JSON,
    `cause` TEXT CHARACTER SET utf8mb4,
    `payload` LONGBLOB NOT NULL,
    KEY `jobs_claim` (`queue`, `processed_at`, `priority` DESC, `retry_after`, `id`),
    KEY `jobs_processed` (`queue`, `processed_at`)
) ENGINE=InnoDB;

-- publish :group :delay :priority :headers :key :payload
INSERT INTO `jobs` (`queue`, `attempt`, `retry_after`, `priority`, `headers`, `msg_key`, `payload`) VALUES (?, 1, (UTC_TIMESTAMP(6) + INTERVAL (?) MICROSECOND), ?, ?, ?, ?);

-- publish with an id :id :group :delay :priority :headers :key :payload
INSERT INTO `jobs` (`id`, `queue`, `attempt`, `retry_after`, `priority`, `headers`, `msg_key`, `payload`) VALUES (?, ?, 1, (UTC_TIMESTAMP(6) + INTERVAL (?) MICROSECOND), ?, ?, ?, ?);

-- due :group :levels :levels :floor_id :floors :priority :group :levels :group :levels :floor_id :floors :priority
SELECT MIN(settle_a), MIN(CASE WHEN settle_a > 0 THEN settle_a END) FROM (SELECT settle_a FROM (SELECT /*+ NO_ICP(t) */ 0 AS settle_a, t.`attempt` IS NULL AS settle_row FROM `jobs` AS t FORCE INDEX FOR JOIN (`jobs_claim`) WHERE t.`queue` = ? AND t.`processed_at` IS NULL AND t.`retry_after` <= UTC_TIMESTAMP(6) AND (t.`priority` IN ? AND t.`retry_after` <= UTC_TIMESTAMP(6) OR t.`priority` NOT IN ?) AND (? IS NULL OR ? OR t.`priority` <> ? AND /*M! NOT */ FALSE) ORDER BY t.`priority` DESC, t.`retry_after`, t.`id` LIMIT 1000) AS l0 UNION ALL SELECT settle_a FROM (SELECT (SELECT TIMESTAMPDIFF(MICROSECOND, UTC_TIMESTAMP(6), t.`retry_after`) FROM `jobs` AS t FORCE INDEX FOR JOIN (`jobs_claim`) WHERE t.`queue` = ? AND t.`processed_at` IS NULL AND t.`priority` = v.p AND t.`retry_after` > UTC_TIMESTAMP(6) ORDER BY t.`priority` DESC, t.`retry_after`, t.`id` LIMIT 1) AS settle_a FROM JSON_TABLE(JSON_ARRAY ?, '$[*]' COLUMNS (p BIGINT PATH '$')) AS v) AS l1 UNION ALL SELECT settle_a FROM (SELECT MIN(TIMESTAMPDIFF(MICROSECOND, UTC_TIMESTAMP(6), t.`retry_after`)) AS settle_a FROM `jobs` AS t FORCE INDEX FOR JOIN (`jobs_claim`) WHERE t.`queue` = ? AND t.`processed_at` IS NULL AND t.`priority` NOT IN ? AND t.`retry_after` > UTC_TIMESTAMP(6) AND (? IS NULL OR ? OR t.`priority` <> ? AND /*M! NOT */ FALSE)) AS l2) AS a;

-- due soon :group :delay :levels :delay :levels :floor_id :floors :priority :limit
SELECT /*+ NO_ICP(t) */ GREATEST(0, COALESCE(TIMESTAMPDIFF(MICROSECOND, UTC_TIMESTAMP(6), t.`retry_after`), 0)) FROM `jobs` AS t FORCE INDEX FOR JOIN (`jobs_claim`) WHERE t.`queue` = ? AND t.`processed_at` IS NULL AND t.`retry_after` <= UTC_TIMESTAMP(6) + INTERVAL ? MICROSECOND AND (t.`priority` IN ? AND t.`retry_after` <= UTC_TIMESTAMP(6) + INTERVAL ? MICROSECOND OR t.`priority` NOT IN ?) AND (? IS NULL OR ? OR t.`priority` <> ? AND /*M! NOT */ FALSE) ORDER BY t.`priority` DESC, t.`retry_after`, t.`id` LIMIT ?;

-- due in which groups :groups :delay :delay
SELECT s.settle_n - 1 FROM (SELECT s.*, (SELECT t.`priority` FROM `jobs` AS t FORCE INDEX FOR JOIN (`jobs_claim`) WHERE t.`queue` = CONVERT(s.settle_group USING utf8mb4) COLLATE utf8mb4_bin AND t.`processed_at` IS NULL AND s.settle_n > 0 ORDER BY t.`queue`, t.`priority` DESC, t.`retry_after`, t.`id` LIMIT 1) AS settle_high, (SELECT t.`priority` FROM `jobs` AS t FORCE INDEX FOR JOIN (`jobs_claim`) WHERE t.`queue` = CONVERT(s.settle_group USING utf8mb4) COLLATE utf8mb4_bin AND t.`processed_at` IS NULL AND s.settle_n > 0 ORDER BY t.`queue` DESC, t.`priority` LIMIT 1) AS settle_low FROM JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_group VARCHAR(4096) CHARACTER SET utf8mb4 PATH '$')) AS s LIMIT 2147483647) AS s WHERE CASE WHEN s.settle_high IS NULL THEN FALSE WHEN IF(CAST(s.settle_high AS DECIMAL(21)) - s.settle_low <= 4, FALSE, NOT ((SELECT 1 FROM `jobs` AS t FORCE INDEX FOR JOIN (`jobs_claim`) WHERE t.`queue` = CONVERT(s.settle_group USING utf8mb4) COLLATE utf8mb4_bin AND t.`processed_at` IS NULL AND s.settle_n > 0 LIMIT 100, 1) IS NOT NULL)) THEN (SELECT 1 FROM `jobs` AS t FORCE INDEX FOR JOIN (`jobs_claim`) WHERE t.`queue` = CONVERT(s.settle_group USING utf8mb4) COLLATE utf8mb4_bin AND t.`processed_at` IS NULL AND s.settle_n > 0 AND t.`retry_after` <= UTC_TIMESTAMP(6) + INTERVAL ? MICROSECOND LIMIT 1) IS NOT NULL WHEN CAST(s.settle_high AS DECIMAL(21)) - s.settle_low <= 100 THEN (SELECT 1 FROM JSON_TABLE(CONCAT('[0', REPEAT(',0', LEAST(CAST(s.settle_high AS DECIMAL(21)) - s.settle_low, 100)), ']'), '$[*]' COLUMNS (n FOR ORDINALITY)) AS k WHERE (SELECT t.`retry_after` <= UTC_TIMESTAMP(6) + INTERVAL ? MICROSECOND FROM `jobs` AS t FORCE INDEX FOR JOIN (`jobs_claim`) WHERE t.`queue` = CONVERT(s.settle_group USING utf8mb4) COLLATE utf8mb4_bin AND t.`processed_at` IS NULL AND s.settle_n > 0 AND t.`priority` = s.settle_low + CAST(k.n - 1 AS SIGNED) ORDER BY t.`queue`, t.`priority` DESC, t.`retry_after`, t.`id` LIMIT 1) LIMIT 1) IS NOT NULL ELSE TRUE END;

-- claim :group :levels :levels :floor_id :floors :priority :limit
SELECT /*+ NO_ICP(t) */ t.`id`, t.`payload`, CAST(LEAST(GREATEST(COALESCE(t.`attempt`, 1), 1), 2147483647) AS SIGNED), COALESCE(TIMESTAMPDIFF(MICROSECOND, '1970-01-01 00:00:00', t.`retry_after`), -9223372036854775808), t.`priority`, t.`headers`, t.`msg_key`, CAST(CONNECTION_ID() AS CHAR) FROM `jobs` AS t FORCE INDEX FOR JOIN (`jobs_claim`) WHERE t.`queue` = ? AND t.`processed_at` IS NULL AND t.`retry_after` <= UTC_TIMESTAMP(6) AND (t.`priority` IN ? AND t.`retry_after` <= UTC_TIMESTAMP(6) OR t.`priority` NOT IN ?) AND (? IS NULL OR ? OR t.`priority` <> ? AND /*M! NOT */ FALSE) ORDER BY t.`priority` DESC, t.`retry_after`, t.`id` LIMIT ? FOR UPDATE SKIP LOCKED;

-- claim of a full batch :group :levels :levels :floor_id :floors :priority
SELECT /*+ NO_ICP(t) */ t.`id`, t.`payload`, CAST(LEAST(GREATEST(COALESCE(t.`attempt`, 1), 1), 2147483647) AS SIGNED), COALESCE(TIMESTAMPDIFF(MICROSECOND, '1970-01-01 00:00:00', t.`retry_after`), -9223372036854775808), t.`priority`, t.`headers`, t.`msg_key`, CAST(CONNECTION_ID() AS CHAR) FROM `jobs` AS t FORCE INDEX FOR JOIN (`jobs_claim`) WHERE t.`queue` = ? AND t.`processed_at` IS NULL AND t.`retry_after` <= UTC_TIMESTAMP(6) AND (t.`priority` IN ? AND t.`retry_after` <= UTC_TIMESTAMP(6) OR t.`priority` NOT IN ?) AND (? IS NULL OR ? OR t.`priority` <> ? AND /*M! NOT */ FALSE) ORDER BY t.`priority` DESC, t.`retry_after`, t.`id` LIMIT 1 FOR UPDATE SKIP LOCKED;

-- lock again :id :group :attempt
SELECT t.`id`, CAST(CONNECTION_ID() AS CHAR) FROM `jobs` AS t WHERE t.`id` = ? AND t.`queue` = ? AND t.`processed_at` IS NULL AND LEAST(GREATEST(COALESCE(t.`attempt`, 1), 1), 2147483647) = ? FOR UPDATE SKIP LOCKED;

-- count :id :group :attempt
UPDATE `jobs` AS o JOIN (SELECT t.`id` AS settle_id FROM `jobs` AS t WHERE t.`id` = ? AND t.`queue` = ? AND t.`processed_at` IS NULL AND LEAST(GREATEST(COALESCE(t.`attempt`, 1), 1), 2147483647) = ? LIMIT 1 FOR UPDATE SKIP LOCKED) AS s ON o.`id` = s.settle_id SET o.`attempt` = LEAST(GREATEST(COALESCE(o.`attempt`, 1), 1), 2147483646) + 1;

-- ack :id
UPDATE `jobs` SET `processed_at` = UTC_TIMESTAMP(6), `retry_after` = (CASE WHEN `retry_after` > CAST('1970-01-01 00:00:00' AS DATETIME(6)) THEN `retry_after` ELSE CAST('1970-01-01 00:00:00' AS DATETIME(6)) END + INTERVAL 1752000 HOUR) WHERE `id` = ?;

-- ack many :rows :rows
SELECT s.settle_n - 1 FROM JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id BIGINT PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `jobs` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`id` = s.settle_id FOR UPDATE /*!80000 OF t */;
UPDATE JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id BIGINT PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `jobs` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`id` = s.settle_id SET `processed_at` = UTC_TIMESTAMP(6), `retry_after` = (CASE WHEN `retry_after` > CAST('1970-01-01 00:00:00' AS DATETIME(6)) THEN `retry_after` ELSE CAST('1970-01-01 00:00:00' AS DATETIME(6)) END + INTERVAL 1752000 HOUR);

-- drop :cause :id
UPDATE `jobs` SET `processed_at` = UTC_TIMESTAMP(6), `retry_after` = (CASE WHEN `retry_after` > CAST('1970-01-01 00:00:00' AS DATETIME(6)) THEN `retry_after` ELSE CAST('1970-01-01 00:00:00' AS DATETIME(6)) END + INTERVAL 1752000 HOUR), `cause` = ? WHERE `id` = ?;

-- drop many :rows :rows
SELECT s.settle_n - 1 FROM JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id BIGINT PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `jobs` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`id` = s.settle_id FOR UPDATE /*!80000 OF t */;
UPDATE JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id BIGINT PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `jobs` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`id` = s.settle_id SET `processed_at` = UTC_TIMESTAMP(6), `retry_after` = (CASE WHEN `retry_after` > CAST('1970-01-01 00:00:00' AS DATETIME(6)) THEN `retry_after` ELSE CAST('1970-01-01 00:00:00' AS DATETIME(6)) END + INTERVAL 1752000 HOUR), `cause` = s.settle_cause;

-- retry :cause :id
UPDATE `jobs` SET `attempt` = LEAST(GREATEST(COALESCE(`attempt`, 1), 1), 2147483646) + 1, `cause` = ? WHERE `id` = ?;

-- retry many :rows :rows
SELECT s.settle_n - 1 FROM JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id BIGINT PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `jobs` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`id` = s.settle_id FOR UPDATE /*!80000 OF t */;
UPDATE JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id BIGINT PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `jobs` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`id` = s.settle_id SET `attempt` = LEAST(GREATEST(COALESCE(`attempt`, 1), 1), 2147483646) + 1, `cause` = s.settle_cause;

-- retryafter :delay :cause :id
UPDATE `jobs` SET `attempt` = LEAST(GREATEST(COALESCE(`attempt`, 1), 1), 2147483646) + 1, `retry_after` = (UTC_TIMESTAMP(6) + INTERVAL (?) MICROSECOND), `cause` = ? WHERE `id` = ?;

-- retryafter many :rows :rows
SELECT s.settle_n - 1 FROM JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id BIGINT PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `jobs` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`id` = s.settle_id FOR UPDATE /*!80000 OF t */;
UPDATE JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id BIGINT PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `jobs` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`id` = s.settle_id SET `attempt` = LEAST(GREATEST(COALESCE(`attempt`, 1), 1), 2147483646) + 1, `retry_after` = (UTC_TIMESTAMP(6) + INTERVAL (s.settle_delay) MICROSECOND), `cause` = s.settle_cause;

-- deadletter :cause :id
INSERT INTO `jobs_dead` (`id`, `retry_after`, `processed_at`, `attempt`, `priority`, `queue`, `msg_key`, `headers`, `cause`, `payload`) SELECT IF((SELECT COUNT(*) FROM `jobs_dead` AS x WHERE x.`id` = t.`id`) > 0, NULL, t.`id`), UTC_TIMESTAMP(6), `processed_at`, LEAST(GREATEST(COALESCE(`attempt`, 1), 1), 2147483646) + 1, `priority`, `queue`, `msg_key`, `headers`, ?, `payload` FROM `jobs` AS t WHERE `id` = ?;

-- deadletter :id
DELETE FROM `jobs` WHERE `id` = ?;

-- deadletter many :rows :rows :rows
SELECT s.settle_n - 1 FROM JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id BIGINT PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `jobs` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`id` = s.settle_id FOR UPDATE /*!80000 OF t */;
INSERT INTO `jobs_dead` (`id`, `retry_after`, `processed_at`, `attempt`, `priority`, `queue`, `msg_key`, `headers`, `cause`, `payload`) SELECT IF((SELECT COUNT(*) FROM `jobs_dead` AS x WHERE x.`id` = t.`id`) > 0, NULL, t.`id`), UTC_TIMESTAMP(6), t.`processed_at`, LEAST(GREATEST(COALESCE(t.`attempt`, 1), 1), 2147483646) + 1, t.`priority`, t.`queue`, t.`msg_key`, t.`headers`, s.settle_cause, t.`payload` FROM JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id BIGINT PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `jobs` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`id` = s.settle_id;
DELETE t FROM JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id BIGINT PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `jobs` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`id` = s.settle_id;

-- snooze :delay :id
UPDATE `jobs` SET `retry_after` = (UTC_TIMESTAMP(6) + INTERVAL (?) MICROSECOND) WHERE `id` = ?;

-- snooze many :rows :rows
SELECT s.settle_n - 1 FROM JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id BIGINT PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `jobs` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`id` = s.settle_id FOR UPDATE /*!80000 OF t */;
UPDATE JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id BIGINT PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `jobs` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`id` = s.settle_id SET `retry_after` = (UTC_TIMESTAMP(6) + INTERVAL (s.settle_delay) MICROSECOND);

-- defer :delay :id
UPDATE `jobs` SET `retry_after` = (UTC_TIMESTAMP(6) + INTERVAL (?) MICROSECOND) WHERE `id` = ?;

-- defer many :rows :rows
SELECT s.settle_n - 1 FROM JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id BIGINT PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `jobs` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`id` = s.settle_id FOR UPDATE /*!80000 OF t */;
UPDATE JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id BIGINT PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `jobs` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`id` = s.settle_id SET `retry_after` = (UTC_TIMESTAMP(6) + INTERVAL (s.settle_delay) MICROSECOND);

-- put off :delay :id
UPDATE `jobs` SET `retry_after` = (UTC_TIMESTAMP(6) + INTERVAL (?) MICROSECOND) WHERE `id` = ?;

-- set aside :delay :id
UPDATE `jobs` SET `retry_after` = (UTC_TIMESTAMP(6) + INTERVAL (?) MICROSECOND) WHERE `id` = ?;

-- committed :transaction
SELECT CASE WHEN EXISTS (SELECT 1 FROM information_schema.PROCESSLIST WHERE ID = ?) THEN NULL ELSE 2 END;

